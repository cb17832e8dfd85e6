//! Tests of decisions over several rounds.

use super::*;
use client::api::{NodeState, ReplicaState};

#[test]
fn standby_instance_acts_after_a_delay() {
    let mut observed = down();
    observed.here = "n3".into();
    run_steps(
        observed,
        &[
            (100, |_| {}, ""),
            (101, |_| {}, ""),
            (102, |_| {}, "taint n1, delete pg-0"),
            (103, |o| k1(o).fenced = true, "delete pg-0"),
            (104, |o| o.pods.get_mut("n1").unwrap().clear(), ""),
            // The delay of two seconds starts again for a new pod.
            (105, |o| o.pods.get_mut("n1").unwrap().push(pod("pg-1", &["data"])), ""),
            (107, |_| {}, "delete pg-1"),
        ],
    );
}

#[test]
fn pod_that_appears_on_a_fenced_node_is_deleted() {
    run_steps(
        down(),
        &[
            (100, |_| {}, "taint n1, delete pg-0"),
            (
                101,
                |o| {
                    k1(o).fenced = true;
                    o.pods.get_mut("n1").unwrap().clear();
                },
                "",
            ),
            (
                130,
                |o| {
                    let late = PodView { phase: Phase::Pending, ..pod("pg-9", &["data"]) };
                    o.pods.get_mut("n1").unwrap().push(late);
                },
                "delete pg-9",
            ),
            (131, |_| {}, "delete pg-9"),
        ],
    );
}

#[test]
fn second_failover_within_a_minute_is_delayed() {
    run_steps(
        down(),
        &[
            (100, |_| {}, "taint n1, delete pg-0"),
            (
                103,
                |o| {
                    k1(o).fenced = true;
                    o.pods.clear();
                    hold(v1(o), 2);
                },
                "",
            ),
            (110, |o| o.cluster.nodes[0].state = NodeState::Up.into(), ""),
            // Now n2 goes down, where the volume is attached.
            (
                120,
                |o| {
                    o.cluster.nodes[1].state = NodeState::Down.into();
                    o.cluster.leader = 3;
                    o.here = "n3".into();
                    o.pods.insert("n2".into(), vec![pod("pg-0", &["data"])]);
                    fence(v1(o));
                    seal(v1(o), 1);
                },
                "taint n2, emit FailoverBlocked of Pod db/pg-0",
            ),
            (159, |_| {}, "taint n2"),
            (160, |o| o.nodes.get_mut("n2").unwrap().fenced = true, "delete pg-0"),
        ],
    );
}

#[test]
fn out_of_service_taint_skips_the_hysteresis() {
    run_steps(
        down(),
        &[
            (100, |_| {}, "taint n1, delete pg-0"),
            (
                110,
                |o| {
                    o.cluster.nodes[0].state = NodeState::Up.into();
                    hold(v1(o), 1);
                    o.pods.insert("n1".into(), vec![pod("pg-0", &["data"])]);
                },
                "",
            ),
            (
                115,
                |o| {
                    o.cluster.nodes[0].state = NodeState::Down.into();
                    fence(v1(o));
                    seal(v1(o), 2);
                },
                "taint n1, emit FailoverBlocked of Pod db/pg-0",
            ),
            (116, |o| k1(o).out_of_service = true, "taint n1, delete pg-0"),
        ],
    );
}

#[test]
fn unobserved_fence_counts_for_the_hysteresis() {
    run_steps(
        healthy(),
        &[
            (100, |_| {}, ""),
            // Down, fenced, sealed and attached elsewhere between two rounds.
            (
                110,
                |o| {
                    o.cluster.nodes[0].state = NodeState::Down.into();
                    fence(v1(o));
                    seal(v1(o), 2);
                    hold(v1(o), 3);
                    o.pods.clear();
                },
                "taint n1",
            ),
            (
                111,
                |o| {
                    k1(o).fenced = true;
                    o.cluster.nodes[0].state = NodeState::Up.into();
                },
                "",
            ),
            (
                120,
                |o| {
                    o.cluster.nodes[2].state = NodeState::Down.into();
                    o.pods.insert("n3".into(), vec![pod("pg-0", &["data"])]);
                    fence(v1(o));
                    seal(v1(o), 2);
                },
                "taint n3, emit FailoverBlocked of Pod db/pg-0",
            ),
            (170, |o| o.nodes.get_mut("n3").unwrap().fenced = true, "delete pg-0"),
        ],
    );
}

#[test]
fn pod_is_recreated_once_after_a_short_outage() {
    let back: fn(&mut Observed) = |o| o.cluster.nodes[0].state = NodeState::Up.into();
    run_steps(
        down(),
        &[
            // The node is up before the controller saw it down, but its engine stays fenced.
            (100, back, "delete pg-0"),
            // The replacement pod has not been staged yet.
            (
                101,
                |o| {
                    the_pod(o).id.uid = "another".into();
                    the_pod(o).phase = Phase::Pending;
                },
                "",
            ),
            (103, |o| hold(v1(o), 1), ""),
            (104, |o| the_pod(o).phase = Phase::Running, ""),
        ],
    );
    let rows: &[Row] = &[
        ("not sealed yet", |o| v1(o).fence_sealed_by.clear(), ""),
        ("being deleted already", |o| the_pod(o).terminating = true, ""),
        ("the pod opted out", |o| the_pod(o).opted_out = true, ""),
        (
            "three other nodes are down",
            |o| {
                o.cluster.nodes.push(node(4, NodeState::Down));
                o.cluster.nodes.push(node(5, NodeState::Down));
                o.cluster.nodes.push(node(6, NodeState::Down));
                for name in ["n4", "n5", "n6"] {
                    o.nodes.insert(name.into(), NodeView { fenced: true, ..NodeView::default() });
                }
            },
            "emit FailoverRefused of Node n4, emit FailoverRefused of Node n5, emit FailoverRefused of Node n6",
        ),
    ];
    for (name, change, expected) in rows {
        let mut observed = down();
        back(&mut observed);
        change(&mut observed);
        assert_eq!(once(&observed), *expected, "{name}");
    }
}

#[test]
fn a_pod_left_behind_is_found_after_its_volume_has_moved_on() {
    run_steps(
        down(),
        &[
            (
                100,
                |o| {
                    o.pods.get_mut("n1").unwrap().push(pod("pg-1", &["data"]));
                    o.pods.get_mut("n1").unwrap()[1].terminating = true;
                },
                "taint n1, delete pg-0, delete pg-1",
            ),
            // The first pod now runs on n2. The API server did not process the second deletion in
            // time.
            (
                101,
                |o| {
                    k1(o).fenced = true;
                    o.pods.get_mut("n1").unwrap().remove(0);
                    hold(v1(o), 2);
                    o.cluster.nodes[0].state = NodeState::Up.into();
                },
                "",
            ),
            (102, |o| the_pod(o).terminating = false, "delete pg-1"),
        ],
    );
}

#[test]
fn taint_is_removed_after_ten_seconds_without_stale_attachments() {
    let attached =
        |id: &str, failed| Attachment { volume_id: id.into(), failed, ..Attachment::default() };
    let answer = move |o: &mut Observed, attachments: Vec<Attachment>| {
        o.attachments.insert("n1".into(), attachments);
    };
    let mut observed = healthy();
    observed.pods.clear();
    k1(&mut observed).fenced = true;
    let mut memory = Memory::default();
    let mut look =
        |observed: &Observed, seconds| shown(&decide(observed, &mut memory, at(seconds)));
    let clean = vec![attached(V1, false)];
    assert_eq!(look(&observed, 100), "", "it does not answer");
    answer(&mut observed, clean.clone());
    assert_eq!(look(&observed, 110), "");
    assert_eq!(look(&observed, 119), "");
    answer(&mut observed, vec![attached(V1, true)]);
    assert_eq!(look(&observed, 120), "", "a failed attachment");
    answer(&mut observed, vec![attached(V1, false), attached(V2, false)]);
    assert_eq!(look(&observed, 140), "", "v2 is not attached to n1");
    answer(&mut observed, clean);
    assert_eq!(look(&observed, 150), "");
    observed.cluster.nodes[0].state = NodeState::Down.into();
    look(&observed, 155);
    observed.cluster.nodes[0].state = NodeState::Up.into();
    assert_eq!(look(&observed, 160), "", "down in between");
    assert_eq!(look(&observed, 169), "");
    assert_eq!(look(&observed, 170), "untaint n1");
    k1(&mut observed).fenced = false;
    assert_eq!(look(&observed, 171), "");
}

#[test]
fn dead_mount_that_stays_does_not_keep_the_taint() {
    let mut observed = healthy();
    k1(&mut observed).fenced = true;
    the_pod(&mut observed).controller = None;
    let stale = Attachment { volume_id: V1.into(), failed: true, ..Attachment::default() };
    observed.attachments.insert("n1".into(), vec![stale]);
    run_steps(observed.clone(), &[(100, |_| {}, ""), (110, |_| {}, "untaint n1")]);
    // Its user is not a pod.
    observed.pods.clear();
    run_steps(observed, &[(100, |_| {}, ""), (159, |_| {}, ""), (160, |_| {}, "untaint n1")]);
}

#[test]
fn blocked_failover_is_reported_once_after_a_delay() {
    let mut observed = down();
    v1(&mut observed).fence_sealed_by.clear();
    k1(&mut observed).fenced = true;
    run_steps(
        observed,
        &[
            (100, |_| {}, ""),
            (109, |_| {}, ""),
            (110, |_| {}, "emit FailoverBlocked of Pod db/pg-0"),
            (200, |_| {}, ""),
            (201, |o| seal(v1(o), 2), "delete pg-0"),
        ],
    );
}

#[test]
fn a_refusal_ends_by_itself_when_a_node_is_back() {
    let mut observed = down();
    observed.cluster.nodes[2].state = NodeState::Down.into();
    run_steps(
        observed,
        &[
            (100, |_| {}, "emit FailoverRefused of Node n1, emit FailoverRefused of Node n3"),
            (101, |_| {}, ""),
            (130, |o| o.cluster.nodes[2].state = NodeState::Up.into(), "taint n1, delete pg-0"),
        ],
    );
}

#[test]
fn pods_are_listed_only_on_affected_nodes() {
    let mut memory = Memory::default();
    let mut look = |observed: &Observed, seconds| {
        decide(observed, &mut memory, at(seconds));
        memory.of_interest(observed).into_iter().collect::<Vec<_>>().join(" ")
    };
    let mut observed = healthy();
    assert_eq!(look(&observed, 90), "");
    observed = down();
    assert_eq!(look(&observed, 100), "n1");
    observed.cluster.nodes[0].state = NodeState::Up.into();
    assert_eq!(look(&observed, 105), "n1", "its pods may be stranded");
    hold(v1(&mut observed), 2);
    the_pod(&mut observed).terminating = true;
    assert_eq!(look(&observed, 106), "n1");
    assert_eq!(look(&observed, 160), "", "a minute later that is over");
}

#[test]
fn move_records_why_it_is_safe() {
    let mut memory = Memory::default();
    let observed = down();
    decide(&observed, &mut memory, at(100));
    let actions = decide(&observed, &mut memory, at(101));
    let Action::Delete(moved) = &actions[1] else { panic!("{actions:?}") };
    assert_eq!((moved.node.as_str(), moved.down_for), ("n1", Some(at(1))));
    assert_eq!(moved.pod.uid, "uid-pg-0");
    let volume = MovedVolume {
        volume: V1.into(),
        claim: ("data".into(), "uid-data".into()),
        epoch: 9,
        sealed_by: "n2".into(),
        fenced_for: Some(at(1)),
        dead: None,
    };
    assert_eq!(moved.volumes, [volume]);
}

#[test]
fn deleted_node_is_removed_once_it_has_no_replicas() {
    let mut observed = healthy();
    observed.pods.clear();
    for id in [V1, V2] {
        let volume = observed.volumes.get_mut(id).unwrap();
        *volume = self::volume(&volume.volume_id, &[2, 3]);
    }
    observed.cluster.nodes[0].state = NodeState::Down.into();
    run_steps(
        observed,
        &[
            (100, |_| {}, "taint n1"),
            (101, |o| k1(o).fenced = true, ""),
            (200, |o| drop(o.nodes.remove("n1")), ""),
            (799, |_| {}, ""),
            (800, |_| {}, "remove 1"),
            (801, |_| {}, ""),
            // The cluster refused the removal, because of a replica that this view does not show.
            (830, |_| {}, "remove 1"),
            (860, |o| o.volumes.get_mut(V1).unwrap().replicas[0].node = 1, ""),
            // The replica was rebuilt elsewhere, and the down node will never confirm its deletion.
            (
                890,
                |o| {
                    o.volumes.get_mut(V1).unwrap().replicas[0].state = ReplicaState::Deleting.into()
                },
                "remove 1",
            ),
            // The timer restarts if Kubernetes lists no nodes, the node comes back, or most nodes
            // are down.
            (920, |o| o.nodes.clear(), ""),
            (
                930,
                |o| {
                    for name in ["n2", "n3"] {
                        o.nodes.insert(name.into(), NodeView::default());
                    }
                },
                "",
            ),
            (1529, |_| {}, ""),
            (1530, |_| {}, "remove 1"),
            (1540, |o| o.cluster.nodes[0].state = NodeState::Up.into(), ""),
            (1541, |o| o.cluster.nodes[0].state = NodeState::Down.into(), ""),
            (1570, |_| {}, ""),
            (2141, |_| {}, "remove 1"),
            (2172, |o| drop(o.cluster.nodes.remove(0)), ""),
        ],
    );
}

/// A pod that tolerates every taint or sets `nodeName` would otherwise be deleted in a tight loop.
#[test]
fn pod_that_returns_to_the_down_node_is_deleted_with_backoff() {
    let again: fn(&mut Observed) = |o| {
        k1(o).fenced = true;
        the_pod(o).id.uid.push('x');
    };
    let emit = "emit FailoverBlocked of Pod db/pg-0";
    run_steps(
        down(),
        &[
            (100, |_| {}, "taint n1, delete pg-0"),
            (101, again, "delete pg-0"),
            (102, again, ""),
            (103, |_| {}, "delete pg-0"),
            (104, again, ""),
            (107, |_| {}, "delete pg-0"),
            (108, again, ""),
            (115, |_| {}, "delete pg-0"),
            (116, again, ""),
            (126, |_| {}, emit),
            (131, |_| {}, "delete pg-0"),
        ],
    );
}

#[test]
fn pod_with_one_of_two_volumes_fenced_is_recreated() {
    let mut observed = down();
    hold(observed.volumes.get_mut(V2).unwrap(), 1);
    the_pod(&mut observed).claims.push("more".into());
    let back: fn(&mut Observed) = |o| o.cluster.nodes[0].state = NodeState::Up.into();
    run_steps(observed, &[(100, |_| {}, "taint n1, fence v2"), (101, back, "delete pg-0")]);
}

#[test]
fn full_pool_is_reported_on_its_node_and_claims() {
    fn pool(observed: &mut Observed, free: u64) {
        let node = &mut observed.cluster.nodes[1];
        node.pools = vec![client::api::Pool {
            bytes: 1000,
            free_bytes: free,
            reserve_bytes: 50,
            ..Default::default()
        }];
    }
    run_steps(
        healthy(),
        &[
            (100, |o| pool(o, 99), ""),
            (
                110,
                |o| pool(o, 80),
                "emit PoolNearlyFull of Node n2, emit PoolNearlyFull of PersistentVolumeClaim db/data",
            ),
            (111, |_| {}, ""),
            (120, |o| pool(o, 50), ""),
            (
                130,
                |o| pool(o, 30),
                "emit PoolFull of Node n2, emit PoolFull of PersistentVolumeClaim db/data",
            ),
            (140, |o| pool(o, 500), ""),
        ],
    );
}

#[test]
fn reclaim_policy_is_restored_after_reinstallation() {
    fn note(observed: &mut Observed, claim: &str, policy: Option<&str>) {
        let claim =
            Arc::make_mut(&mut observed.claims).get_mut(&("db".into(), claim.into())).unwrap();
        let policy = policy.map(str::to_owned);
        claim.reclaim = policy.map(|policy| Reclaim { volume: "pv".into(), policy });
    }
    run_steps(
        healthy(),
        &[
            (100, |o| note(o, "data", Some("Delete")), "Delete pv"),
            (101, |_| {}, "Delete pv"),
            (102, |o| note(o, "data", None), ""),
            // The volume may belong to another Holdfast cluster.
            (103, |o| o.volumes = k8s::Volumes::default(), ""),
            (104, |o| note(o, "data", Some("Delete")), ""),
        ],
    );
}

/// Both Holdfast pods of the node were deleted at once. The device is gone, and in Raft the volume
/// is either detached or attached there again for a later pod.
#[test]
fn pod_whose_device_died_on_a_live_node_is_recreated_once() {
    let recreated = |observed: &mut Observed| {
        the_pod(observed).id.uid = "uid-next".into();
        the_pod(observed).phase = Phase::Pending;
        hold(v1(observed), 1);
    };
    let steps: &[Step<'_>] = &[
        (100, |_| {}, "delete pg-0"),
        // It is not shown as terminating yet.
        (101, |_| {}, "delete pg-0"),
        (102, |o| the_pod(o).terminating = true, ""),
        (130, recreated, ""),
        (131, |o| the_pod(o).phase = Phase::Running, ""),
        // The node's report about the old pod may be stale.
        (140, |_| {}, ""),
    ];
    for state in
        [|o: &mut Observed| *v1(o) = volume(V1, &[1, 2]), |o: &mut Observed| hold(v1(o), 1)]
    {
        let mut observed = failed();
        state(&mut observed);
        run_steps(observed, steps);
    }
}
