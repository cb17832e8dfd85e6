//! A volume is fenced only for a pod that is going to be moved.

use super::*;
use k8s::AllowedNodes;

pub(super) const BLOCKED: &str = "emit FailoverBlocked of Pod db/pg-0";

/// Like [`healthy`], but n1 is down and tainted.
pub(super) fn paused() -> Observed {
    let mut observed = healthy();
    observed.cluster.nodes[0].state = NodeState::Down.into();
    k1(&mut observed).fenced = true;
    observed
}

fn pv<'a>(observed: &'a mut Observed, claim: &str) -> &'a mut k8s::VolumeView {
    &mut Arc::make_mut(&mut observed.claims).get_mut(&("db".into(), claim.into())).unwrap().volume
}

pub(super) fn second_volume(observed: &mut Observed) {
    hold(v2(observed), 1);
    the_pod(observed).claims.push("more".into());
}

pub(super) fn fence_and_seal(observed: &mut Observed) {
    fence(v1(observed));
    seal(v1(observed), 2);
}

pub(super) fn check(base: &Observed, rows: &[Row]) {
    for (name, change, expected) in rows {
        let mut observed = base.clone();
        change(&mut observed);
        assert_eq!(once(&observed), *expected, "{name}");
    }
}

#[test]
fn pod_that_stays_keeps_all_of_its_volumes() {
    let mut observed = paused();
    second_volume(&mut observed);
    the_pod(&mut observed).claims.push("other".into());
    let rows: &[Row] = &[
        ("it moves", |_| {}, "fence v1, fence v2"),
        ("opted out", |o| the_pod(o).opted_out = true, BLOCKED),
        ("not decoded", |o| the_pod(o).decode_error = Some("a new type".into()), BLOCKED),
        ("no controller", |o| the_pod(o).controller = None, BLOCKED),
        ("a DaemonSet's", |o| the_pod(o).controller = Some("DaemonSet".into()), BLOCKED),
        ("one replica of the first", |o| v1(o).replicas.truncate(1), BLOCKED),
        ("one replica of the second", |o| v2(o).replicas.truncate(1), BLOCKED),
        ("it selects the node", |o| the_pod(o).allowed = AllowedNodes::only("n1"), BLOCKED),
        ("a local volume", |o| pv(o, "other").allowed = AllowedNodes::only("n1"), BLOCKED),
        ("an unknown claim", |o| the_pod(o).claims.push("new".into()), ""),
        ("Kubernetes is unreachable", |o| o.pods.clear(), ""),
    ];
    check(&observed, rows);
}

#[test]
fn longest_delay_of_the_volumes_applies_unless_the_pod_has_its_own() {
    const BOTH: &str = "fence v1, fence v2";
    let mut observed = paused();
    second_volume(&mut observed);
    pv(&mut observed, "more").failover_delay = at(30);
    let rows: &[Row] = &[
        ("overridden", |o| the_pod(o).failover_delay = Some(at(0)), BOTH),
        ("out of service", |o| k1(o).out_of_service = true, BOTH),
        ("deleted", |o| the_pod(o).terminating = true, BOTH),
        ("another node took a volume", fence_and_seal, "fence v2"),
    ];
    check(&observed, rows);
    let steps: &[Step<'_>] = &[
        (100, |_| {}, BLOCKED),
        (120, |o| o.cluster.nodes[0].state = NodeState::Up.into(), ""),
        (125, |o| o.cluster.nodes[0].state = NodeState::Down.into(), BLOCKED),
        (154, |_| {}, ""),
        (155, |_| {}, BOTH),
    ];
    run_steps(observed, steps);
}

#[test]
fn hysteresis_delays_the_fence() {
    let steps: &[Step<'_>] = &[
        (100, fence_and_seal, "delete pg-0"),
        (110, |o| hold(v1(o), 1), BLOCKED),
        (160, |_| {}, "fence v1"),
        (161, fence_and_seal, "delete pg-0"),
    ];
    run_steps(paused(), steps);
}

#[test]
fn standby_instance_waits_only_once() {
    let steps: &[Step<'_>] = &[
        (100, |o| o.here = "n3".into(), ""),
        (102, |_| {}, "fence v1"),
        (103, |o| fence(v1(o)), ""),
        (104, |o| seal(v1(o), 2), "delete pg-0"),
    ];
    run_steps(paused(), steps);
}

#[test]
fn node_that_was_isolated_waits_for_the_others_to_reconnect() {
    let listed: fn(&mut Observed) = |o| o.pods = healthy().pods;
    let mut three = paused();
    three.pods.clear();
    let mut two = three.clone();
    two.cluster.nodes.truncate(2);
    run_steps(three, &[(100, |_| {}, ""), (105, |_| {}, ""), (106, listed, "fence v1")]);
    // The first round has not asked for the pods yet.
    run_steps(two.clone(), &[(100, |_| {}, ""), (101, listed, "fence v1")]);
    run_steps(
        two,
        &[(100, |_| {}, ""), (105, |_| {}, ""), (106, listed, ""), (115, |_| {}, "fence v1")],
    );
}

#[test]
fn operator_on_the_down_node_is_evicted_with_its_pod() {
    fn operator(observed: &mut Observed) -> &mut PodView {
        &mut observed.pods.get_mut("n1").unwrap()[1]
    }
    let mut observed = paused();
    the_pod(&mut observed).operator = Some("x".into());
    let application = Some("x".into());
    let controller = Some("ReplicaSet".into());
    observed.pods.get_mut("n1").unwrap().push(PodView {
        application,
        controller,
        ..pod("op", &[])
    });
    let rows: &[Row] = &[
        ("before the fence", |_| {}, "fence v1, evict op"),
        ("after it", fence_and_seal, "evict op, delete pg-0"),
        ("its pod stays", |o| the_pod(o).opted_out = true, BLOCKED),
        ("another application", |o| operator(o).application = None, "fence v1"),
        ("evicted already", |o| operator(o).terminating = true, "fence v1"),
        ("opted out", |o| operator(o).opted_out = true, "fence v1"),
        ("no controller", |o| operator(o).controller = None, "fence v1"),
        ("it has a claim", |o| operator(o).claims.push("other".into()), "fence v1"),
    ];
    check(&observed, rows);
}

#[test]
fn dns_and_webhook_leave_a_down_node_that_has_no_volumes() {
    use k8s::SharedService::{Dns, Webhook};
    let mut observed = paused();
    let controller = Some("ReplicaSet".into());
    *the_pod(&mut observed) = PodView { service: Some(Dns), controller, ..pod("shared", &[]) };
    let rows: &[Row] = &[
        ("the DNS", |_| {}, "evict shared"),
        (
            "the taint comes first",
            |o| o.nodes.get_mut("n1").unwrap().fenced = false,
            "taint n1, evict shared",
        ),
        ("a standby instance", |o| o.here = "n3".into(), ""),
        ("another pod", |o| the_pod(o).service = None, ""),
        ("evicted already", |o| the_pod(o).terminating = true, ""),
        ("opted out", |o| the_pod(o).opted_out = true, ""),
        ("a tenant's pod with the webhook's labels", |o| the_pod(o).service = Some(Webhook), ""),
        (
            "the webhook",
            |o| {
                the_pod(o).service = Some(Webhook);
                o.namespace = "db".into();
            },
            "evict shared",
        ),
    ];
    check(&observed, rows);

    let mut memory = Memory::default();
    assert_eq!(shown(&decide(&observed, &mut memory, at(100))), "evict shared");
    the_pod(&mut observed).id.uid = "a replacement that tolerates the taint".into();
    assert_eq!(shown(&decide(&observed, &mut memory, at(101))), "");
}
