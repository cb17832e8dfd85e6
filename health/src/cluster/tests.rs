//! Tests of the assessment.

use super::*;
use crate::testing::{break_path, healthy, report, share, silence, take_down};
use crate::{Diagnosis, Health};
use Health::{Degraded, InDanger, Unknown};

fn assess(seen: &Observation) -> Diagnosis {
    crate::diagnose(seen, &Kubernetes::default())
}

#[test]
fn advice_names_only_steps_that_work() {
    type Damage = fn(&mut Observation);
    // What the advice must contain, and what it must not.
    let cases: &[(Damage, &str, &str)] = &[
        (|_| {}, "remove n2 --force", "add a node"),
        (
            |s| s.cluster.volumes[0].replicas.retain(|replica| replica.node == 2),
            "Start n2",
            "--force",
        ),
        (|s| s.leader_error = Some("no leader".into()), "Start n2", "--force"),
        (|s| s.leader_error = Some("no leader".into()), "Repair the network", "recover"),
        (|s| s.cluster.nodes.truncate(2), "add a node, or lower", "Wait. "),
        (|s| s.cluster.volumes[0].priority_io = "low".into(), "Start n2", "add a node"),
        (
            |s| {
                let node = "n1".into();
                let zone = String::new();
                s.cluster.volumes[0].allowed = vec![client::api::Segment { node, zone }];
            },
            "add a node",
            "Wait",
        ),
        (|s| report(s, 1).split_from = vec!["n2".into()], "--keep", "Start n2"),
        (|s| s.on_removed_node = true, "new id", "Start n2"),
        (|s| drop(s.reports.insert(3, Err(ErrorCode::NodeRemoved.tag("no")))), "new id", "n3"),
        (
            |s| {
                s.without_credentials = true;
                report(s, 1).tls = Some(Default::default());
            },
            "--credentials",
            "Start n2",
        ),
    ];
    for (damage, wanted, wrong) in cases {
        let mut seen = healthy();
        take_down(&mut seen, 2);
        damage(&mut seen);
        let advice: String = assess(&seen).findings.into_iter().map(|reason| reason.next).collect();
        assert!(advice.contains(wanted) && !advice.contains(wrong), "{wanted}: {advice}");
    }
}

#[test]
fn stalled_rebuild_is_reported_with_its_error_instead_of_the_advice_to_wait() {
    let mut seen = healthy();
    let volume = &mut seen.cluster.volumes[0];
    volume.replicas[1].set_status(ReplicaStatus::Rebuilding);
    let job = StalledJob {
        kind: "rebuild".into(),
        subject: "shop/data-pg-0 on n2".into(),
        volume_id: volume.volume_id.clone(),
        stalled_seconds: 130,
        last_error: "bad block".into(),
        node: 2,
    };
    seen.cluster.stalled_jobs = vec![job.clone()];
    let text =
        "the rebuild of shop/data-pg-0 on n2 has made no progress for 2 min; last error: bad block";
    let texts: Vec<_> = assess(&seen).findings.into_iter().map(|reason| reason.text).collect();
    assert_eq!(texts, [text]);
    seen.cluster.stalled_jobs = vec![job; 100];
    assert_eq!(assess(&seen).findings.len(), MAX_NAMED + 1);
}

#[test]
fn contained_panic_is_shown_with_its_reason() {
    let mut seen = healthy();
    report(&mut seen, 2).recent_panic = "a pool was closed: Holdfast panicked: overflow".into();
    let reason = assess(&seen).findings.remove(0);
    assert_eq!(reason.condition, Condition::PanicContained);
    assert_eq!(reason.text, "on n2, a pool was closed: Holdfast panicked: overflow");
}

#[test]
fn halt_is_named_as_the_reason_why_no_leader_responds() {
    let mut seen = healthy();
    seen.leader_error = Some("no answer".into());
    for node in 1..=2 {
        report(&mut seen, node).suspended = format!("reason {node}");
    }
    report(&mut seen, 2).halted = true;
    let reason = assess(&seen).findings.remove(0);
    assert_eq!(reason.condition, Condition::RaftHalted);
    assert!(reason.text.ends_with("cannot vote: reason 2"), "{}", reason.text);
}

#[test]
fn irreversible_advice_needs_certain_facts() {
    fn no_quorum(seen: &mut Observation) {
        seen.leader_error = Some("no answer".into());
        silence(seen, 2);
        silence(seen, 3);
    }
    fn rejoining(seen: &mut Observation) {
        seen.leader_error = Some("no answer".into());
        report(seen, 2).suspended = "its log is lost".into();
    }
    fn only_stale(seen: &mut Observation) {
        take_down(seen, 2);
        seen.cluster.volumes[0].replicas[0].in_sync = false;
        seen.cluster.volumes[0].replicas[0].set_status(ReplicaStatus::Stale);
        report(seen, 1).stale_replicas.push(String::new());
    }
    type Change = fn(&mut Observation);
    // A state that justifies the command, and a fact that casts doubt on it.
    let cases: &[(Change, &str, Change)] = &[
        (no_quorum, "cluster recover", |seen| report(seen, 1).leader = 2),
        (rejoining, "cluster recover", |seen| report(seen, 1).leader = 3),
        (|seen| take_down(seen, 2), "--force", |seen| silence(seen, 1)),
        (only_stale, "volume salvage", |seen| {
            seen.reports.insert(2, Ok(GetNodeResponse::default()));
        }),
    ];
    for (damage, command, doubt) in cases {
        let is_advised = |seen: &Observation| {
            assess(seen).findings.iter().any(|reason| reason.next.contains(command))
        };
        let mut seen = healthy();
        damage(&mut seen);
        assert!(is_advised(&seen), "{command}");
        doubt(&mut seen);
        assert!(!is_advised(&seen), "{command}");
    }
}

#[test]
fn volume_that_waits_for_its_mover_is_no_interrupted_restore() {
    let temporary = crate::restores::temporary_claim("0b5f1c52-7c0e-4d0b-9f55-3f1f0d6f2a10");
    for (claim, is_interrupted) in [(temporary.as_str(), false), ("restore-test", true)] {
        let mut seen = healthy();
        let volume = &mut seen.cluster.volumes[0];
        volume.set_state(VolumeState::Populating);
        volume.importing = true;
        volume.claim = format!("shop/{claim}");
        let reasons = assess(&seen).findings;
        let found = reasons.iter().any(|reason| reason.condition == Condition::ImportInterrupted);
        assert_eq!(found, is_interrupted, "{claim}");
    }
}

#[test]
fn full_pool_names_its_contents() {
    let mut seen = healthy();
    report(&mut seen, 3).pools[0].free_bytes = 0;
    let contents = crate::Contents { volumes: 55 << 30, backups: 45 << 30, ..Default::default() };
    seen.pool_contents.insert("p3".into(), contents);
    let reason = assess(&seen).findings.remove(0);
    assert_eq!(
        reason.text,
        "the pool of n3 is full (volumes take 55 GiB, the backups' own snapshots take 45 GiB)"
    );
    assert!(reason.next.contains("holdfast-backup/") && !reason.next.contains("replica move"));
}

#[test]
fn worst_reason_sets_the_health_and_names_the_affected_objects() {
    assert_eq!(assess(&healthy()), Diagnosis { health: Health::Healthy, findings: Vec::new() });
    type Damage = fn(&mut Observation);
    let cases: &[(Damage, Health, &str)] = &[
        (|s| take_down(s, 2), Degraded, "node n2 is down"),
        (|s| take_down(s, 1), Degraded, "node n1 is down, which pauses shop/data-pg-0"),
        (|s| take_down(s, 2), Degraded, "too few replicas in sync: shop/data-pg-0"),
        (|s| take_down(s, 2), Degraded, "2 of 3 voters are up"),
        (|s| (1..=2).for_each(|node| take_down(s, node)), InDanger, "is reachable: shop/data-pg-0"),
        (|s| s.cluster.nodes[2].state = NodeState::Down.into(), Degraded, "n3 is marked down"),
        (|s| s.cluster.volumes[0].failed = true, InDanger, "all I/O fails"),
        (|s| report(s, 3).pools[0].free_bytes = 4 << 30, InDanger, "n3 is full"),
        (|s| report(s, 3).pools[0].free_bytes = 15 << 30, Degraded, "n3 is 85% full"),
        (|s| report(s, 3).pools[0].set_state(PoolState::Failing), Degraded, "n3 is failing"),
        (|s| report(s, 3).pools[0].set_state(PoolState::Missing), Degraded, "neither configured"),
        (
            |s| {
                report(s, 3).frontend = String::new();
                report(s, 3).frontend_reason = "no FUSE".into();
            },
            Degraded,
            "cannot attach",
        ),
        (|s| report(s, 3).pools[0].set_state(PoolState::Blank), Degraded, "n3 is blank"),
        (|s| report(s, 3).pools[0].set_state(PoolState::Unreliable), Degraded, "n3 keeps failing"),
        (|s| report(s, 3).pools[0].set_state(PoolState::BackingFull), InDanger, "out of space"),
        (
            |s| {
                let path = "/dev/sdc".into();
                let state = PoolState::Foreign.into();
                report(s, 3).pools.push(Pool { path, state, ..Pool::default() });
            },
            Degraded,
            "n3:/dev/sdc is not used",
        ),
        (|s| report(s, 3).ready = false, Degraded, "n3 is not ready"),
        (|s| report(s, 1).attachments[0].waiting_writes = 1, InDanger, "waiting for free space"),
        (|s| share(s).server_address.clear(), InDanger, "has no server: shop/data-pg-0"),
        (|s| share(s).clients[0].down = true, InDanger, "has no server"),
        (|s| s.cluster.volumes[0].lost_unlisted = true, InDanger, "not listed yet"),
        (|s| s.cluster.volumes[0].loss_suspected = true, Degraded, "may be lost"),
        (|s| s.cluster.volumes[0].replicas_differ = true, InDanger, "differ"),
        (|s| report(s, 1).attachments[0].unrepairable_blocks = 1, InDanger, "unreadable"),
        (|s| s.unbound = s.cluster.volumes.split_off(0), Degraded, "PersistentVolume: shop/"),
        (|s| s.cluster.volumes[0].rebuild_blocked = "n3".into(), Degraded, "held back (n3)"),
        (
            |s| {
                report(s, 2).control_address = "10.0.0.2:1".into();
                report(s, 2).duplicates = vec!["10.0.0.9:1".into()];
            },
            Degraded,
            "n2 is running at 10.0.0.2:1, and a copy of it at 10.0.0.9:1",
        ),
        (|s| break_path(s, 1, 2), Degraded, "path from n1 to n2"),
        // Anything that could not be checked lowers the health, too.
        (|s| silence(s, 3), Degraded, "n3 does not respond"),
        (
            |s| {
                silence(s, 3);
                s.cluster.nodes[2].set_state(client::api::NodeState::Unknown);
            },
            Degraded,
            "has never joined",
        ),
        (|s| drop(s.reports.remove(&3)), Degraded, "n3 was not queried"),
        (|s| s.cluster.volumes[0].state = 99, Degraded, "state is unknown"),
        (|s| s.cluster.volumes[0].replicas[0].status = 99, Degraded, "state is unknown"),
        (|s| s.leader_error = Some("no leader".into()), InDanger, "cannot be checked"),
        (|s| *s = Observation::default(), Unknown, "unreachable"),
    ];
    for (damage, health, words) in cases {
        let mut seen = healthy();
        damage(&mut seen);
        let verdict = assess(&seen);
        assert_eq!(verdict.health, *health, "{words}");
        assert!(verdict.findings.iter().any(|r| r.text.contains(words)), "{words}: {verdict:?}");
    }
}

#[test]
fn snapshots_of_a_deleted_volume_are_assessed_too() {
    let mut seen = healthy();
    seen.cluster.deleted_volumes.append(&mut seen.cluster.volumes);
    assert_eq!(assess(&seen).findings, []);

    let deleted = &mut seen.cluster.deleted_volumes[0];
    deleted.replicas.pop();
    deleted.lost.push(client::api::LostBlocks {
        snapshot_id: "id".into(),
        snapshot_name: "monday".into(),
        offset: 4096,
        blocks: 1,
    });
    let reasons = assess(&seen).findings;
    let conditions: Vec<Condition> = reasons.iter().map(|reason| reason.condition).collect();
    assert_eq!(conditions, [Condition::BlocksLost, Condition::UnderReplicated]);
    assert!(reasons[0].text.contains("at byte 4096 of snapshot monday"), "{}", reasons[0].text);
    assert_eq!(reasons[0].next, damage::DELETE_SNAPSHOTS);
}

#[test]
fn pods_are_reported_as_not_moved_only_if_they_could_move() {
    for (down, expected) in [(&[1][..], true), (&[2], false), (&[1, 2], false)] {
        let mut seen = healthy();
        for node in down {
            take_down(&mut seen, *node);
        }
        let reasons = assess(&seen).findings;
        let found = reasons.iter().any(|reason| reason.condition == Condition::PodsNotMoved);
        assert_eq!(found, expected, "{down:?}");
    }
}

#[test]
fn down_client_of_a_share_awaits_its_failover() {
    let mut seen = healthy();
    share(&mut seen);
    assert_eq!(assess(&seen).findings, []);
    share(&mut seen).clients[1].down = true;
    seen.cluster.nodes[2].set_state(NodeState::Down);
    let verdict = assess(&seen);
    assert_eq!(verdict.health, Health::Degraded);
    assert!(verdict.findings.iter().any(|reason| reason.condition == Condition::PodsNotMoved));
}

#[test]
fn blocks_are_not_called_lost_while_a_former_member_may_have_them() {
    type Damage = fn(&mut Observation);
    let recorded: Damage = |seen| seen.cluster.volumes[0].lost.push(Default::default());
    let counted_too: Damage = |seen| report(seen, 1).attachments[0].unrepairable_blocks = 1;
    let mut seen = healthy();
    take_down(&mut seen, 2);
    let away = &mut seen.cluster.volumes[0].replicas[1];
    away.in_sync = false;
    away.former_member = true;
    for damage in [recorded, counted_too] {
        damage(&mut seen);
        let reasons = assess(&seen).findings;
        assert_eq!(reasons[0].condition, Condition::BlocksUnreadable);
        assert!(reasons[0].next.starts_with("First bring back the replica on n2,"), "{reasons:?}");
        for reason in &reasons {
            assert!(!reason.text.contains("every replica"), "{reason:?}");
            assert!(!reason.next.contains("node remove"), "{reason:?}");
        }
        let answer = crate::why::why(&seen, &Default::default(), "pvc-1").expect("it exists");
        assert_eq!(answer.finding.expect("it has a problem").next, reasons[0].next);
    }
}
