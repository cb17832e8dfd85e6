//! Clusters of one and of two nodes.

use crate::support::{Lab, POOL, helm};
use kubernetes::fixture::Namespace;
use kubernetes::postgres::{Postgres, Spec};

#[test]
fn small_cluster_works_with_the_defaults() {
    let Some(lab) = Lab::find("small_cluster_works_with_the_defaults") else { return };
    let nodes = lab.0.nodes().unwrap().len();
    let (class, warning) = match nodes {
        1 => ("holdfast-single", "no redundancy"),
        _ => ("holdfast-replicated", "as a witness"),
    };
    let notes = lab.run(&helm(&format!("--wait --timeout 10m --set-json 'pools.default={POOL}'")));
    assert!(notes.contains(warning));
    lab.ready(nodes);
    assert_eq!(lab.default_classes(), class);
    let namespace = Namespace::new(&lab.0, "holdfast-e2e-small").unwrap();
    let postgres = Postgres::start(&lab.0, &namespace, &Spec { class, ..Spec::default() }).unwrap();
    postgres.sql(0, "create table rows as select 1").unwrap();
    // The ports that Holdfast itself uses do not count as taken.
    lab.run("kubectl holdfast preflight");
}
