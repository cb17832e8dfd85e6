//! All machines lose power, and with them all of Kubernetes.

use kubernetes::TIMEOUT;
use kubernetes::fixture::{Fixture, Namespace, now};
use kubernetes::ledger::{Ledger, Server};
use kubernetes::postgres::{Postgres, SERVICE, Spec};

#[test]
#[ignore = "only in `make prove`"]
fn cold_start_needs_no_administrator() {
    let test = "cold_start_needs_no_administrator";
    let Some(cluster) = Fixture::with_fault(test, "lead-etcd") else { return };
    cluster.wait_healthy(TIMEOUT).unwrap();
    let nodes = cluster.nodes().unwrap();
    let namespace = Namespace::new(&cluster, "holdfast-e2e-cold").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    postgres.sql(0, "create table rows as select generate_series(1, 10000)").unwrap();

    for node in &nodes {
        cluster.fault("crash", node).unwrap();
    }
    let begun = now();
    for node in &nodes {
        cluster.fault("boot", node).unwrap();
    }
    let count = ["psql", "-h", SERVICE, "-U", "postgres", "-qtAXc", "select count(*) from rows"];
    assert_eq!(postgres.exec_with_retries(0, &count).unwrap(), "10000");
    println!("{test}: the database answers by its name after {:.0} s", now() - begun);

    cluster.wait_healthy(TIMEOUT).unwrap();
    let server = Server { pod: "pg-0", host: SERVICE };
    Ledger::eager(server, &cluster, &namespace, &nodes[0]).unwrap().audit().unwrap();
}
