//! The database's node is cut off while it holds roles of the control plane.

use super::roles::{Role, dns_nodes};
use kubernetes::fixture::{FaultGuard, Fixture, Namespace, now};
use kubernetes::ledger::{Ledger, Server};
use kubernetes::postgres::{Postgres, SERVICE, Spec};
use kubernetes::timed_cut::{Trial, choose_victim, print_heading};
use kubernetes::{TIMEOUT, poll};

/// The cases of `time_each_role`, by their names in `HOLDFAST_E2E_ROLES`.
const CASES: [(&str, &[Role]); 7] = [
    ("none", &[]),
    ("controller-manager", &[Role::ControllerManager]),
    ("scheduler", &[Role::Scheduler]),
    ("etcd", &[Role::EtcdLeader]),
    ("dns", &[Role::Dns]),
    ("all", &Role::ALL),
    ("kubelets", &[Role::KubeletsServer]),
];
/// The last case needs `--stacked balancer`.
const USUAL_CASES: &str = "none,controller-manager,scheduler,etcd,dns,all";

/// Gives `roles` to `victim`, and all others to another node.
fn assign(cluster: &Fixture, roles: &[Role], victim: &str) {
    let bystander = cluster.nodes().unwrap().into_iter().rfind(|node| node != victim).unwrap();
    for role in Role::ALL.iter().filter(|role| !roles.contains(role)) {
        role.move_to(cluster, &bystander);
    }
    for role in roles {
        role.move_to(cluster, victim);
    }
}

/// A node that has all roles is Holdfast's Raft leader too.
fn fail_over(cluster: &Fixture, label: &str, roles: &[Role]) {
    cluster.wait_healthy(TIMEOUT).unwrap();
    let victim = choose_victim(cluster, roles == Role::ALL).unwrap();
    assign(cluster, roles, &victim);
    let namespace = Namespace::new(cluster, "holdfast-e2e-stacked").unwrap();
    Trial::start(cluster, &namespace, &victim, SERVICE).unwrap().cut(label).unwrap();
}

/// Kubernetes itself would replace the DNS pod only after five minutes.
fn assert_dns_was_evicted(cluster: &Fixture) {
    let events = ["get", "events", "-n", "kube-system", "--field-selector=reason=DnsEvicted"];
    let found =
        poll(TIMEOUT, || cluster.kubectl(&events).ok().filter(|text| text.contains("coredns")));
    assert!(found.is_some(), "Holdfast did not evict the DNS pod");
}

#[test]
fn node_with_every_role_fails_over() {
    let Some(cluster) = Fixture::with_fault("node_with_every_role_fails_over", "lead-etcd") else {
        return;
    };
    let status = cluster.administer(&["status"]).unwrap();
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let expected = &status["failover_time"];
    assert!(expected["worst_seconds"].as_u64() > expected["best_seconds"].as_u64(), "{expected}");
    print_heading();
    fail_over(&cluster, "all", &Role::ALL);
    assert_dns_was_evicted(&cluster);
}

#[test]
#[ignore = "only in `make prove`"]
fn dns_leaves_a_node_that_has_no_database() {
    let test = "dns_leaves_a_node_that_has_no_database";
    let Some(cluster) = Fixture::with_fault(test, "lead-etcd") else { return };
    cluster.wait_healthy(TIMEOUT).unwrap();
    let [victim, home, client] = &cluster.nodes().unwrap()[..] else { panic!("not three nodes") };
    assign(&cluster, &[Role::Dns], victim);
    let namespace = Namespace::new(&cluster, "holdfast-e2e-dns").unwrap();
    let spec = Spec { node: Some(home.clone()), ..Spec::default() };
    let postgres = Postgres::start(&cluster, &namespace, &spec).unwrap();
    let before = postgres.pod(0).unwrap();
    let server = Server { pod: "pg-0", host: SERVICE };
    let ledger = Ledger::eager(server, &cluster, &namespace, client).unwrap();

    let _guard = FaultGuard(&cluster, victim.clone(), "heal");
    let cut = cluster.fault("cut", victim).unwrap();
    let first = ledger.after(now(), TIMEOUT).unwrap();
    println!("{test}: the client commits again after {:.1} s", first - cut);
    assert_dns_was_evicted(&cluster);
    assert!(!dns_nodes(&cluster).contains(victim));
    assert_eq!(postgres.pod(0).unwrap()["metadata"]["uid"], before["metadata"]["uid"]);
    ledger.audit().unwrap();
}

#[test]
#[ignore = "only in `make prove`"]
fn time_each_role() {
    let Some(cluster) = Fixture::with_fault("time_each_role", "lead-etcd") else { return };
    let names = std::env::var("HOLDFAST_E2E_ROLES").unwrap_or_else(|_| USUAL_CASES.to_owned());
    print_heading();
    for name in names.split(',') {
        let Some((_, roles)) = CASES.iter().find(|(case, _)| *case == name) else {
            panic!("HOLDFAST_E2E_ROLES has {name:?}; accepted: {USUAL_CASES},kubelets");
        };
        fail_over(&cluster, name, roles);
    }
}
