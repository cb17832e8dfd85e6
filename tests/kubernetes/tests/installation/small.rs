//! Clusters of one and of two nodes.

use super::support::{Lab, POOL, helm};
use kubernetes::drain::{Drain, GUARDS, wait_for_guards};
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
    lab.has_default_class(class);
    let namespace = Namespace::new(&lab.0, "holdfast-e2e-small").unwrap();
    let postgres = Postgres::start(&lab.0, &namespace, &Spec { class, ..Spec::default() }).unwrap();
    postgres.sql(0, "create table rows as select 1").unwrap();
    // The ports that Holdfast itself uses do not count as taken.
    lab.run("kubectl holdfast preflight");
    pools_follow_the_values(&lab, nodes);
    postgres.sql(0, "insert into rows select * from rows").unwrap();
    drain_of_the_voter_warns_and_goes_through(&lab);
}

fn drain_of_the_voter_warns_and_goes_through(lab: &Lab) {
    wait_for_guards(&lab.0).unwrap();
    let status = lab.0.holdfast("n1", &["cluster", "status"]).unwrap();
    let mut members = status["nodes"].as_array().unwrap().iter();
    let voter = members.find(|member| member["raft_role"] == "voter").unwrap();
    let mut drain = Drain::start(&lab.0, voter["name"].as_str().unwrap(), GUARDS).unwrap();
    drain.says("only voter").unwrap();
    drain.finish().unwrap();
}

/// Adds a second pool, expands it, and takes the first one away under a running database.
fn pools_follow_the_values(lab: &Lab, nodes: usize) {
    let file = |name, size| format!(r#"{{"file":"{name}","size":"{size}","sparse":true}}"#);
    let list = r#"kubectl holdfast pool list n1 |
        awk 'NR > 1 { sub(".*/", "", $2); s = s " " $2 "=" int($7 + .9) } END { print "[" s " ]" }'"#;
    for (pools, listed) in [
        (vec![file("pool", "20Gi"), file("second", "10Gi")], "[ pool=20 second=10 ]"),
        (vec![file("second", "15Gi")], "[ second=15 ]"),
    ] {
        lab.run(&helm(&format!("--set-json 'pools.default=[{}]'", pools.join(","))));
        lab.ready(nodes);
        lab.says(list, listed);
    }
}
