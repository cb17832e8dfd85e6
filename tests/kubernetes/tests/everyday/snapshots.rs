//! Snapshots, restores and clones through Kubernetes objects, with the manifests in `examples/`.

use super::operator::{plugin, wait_for_output};
use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::{TIMEOUT, poll};

const SNAPSHOTS: &str = "volumesnapshots.snapshot.storage.k8s.io";

const SNAPSHOT: &str = include_str!("../../../../examples/snapshot.yaml");
const RESTORE: &str = include_str!("../../../../examples/restore.yaml");
const CLONE: &str = include_str!("../../../../examples/clone.yaml");
/// The name of the snapshot in [`SNAPSHOT`].
const SNAPSHOT_NAME: &str = "pg-monday";

/// Returns the claim in `example` with the test's size, renamed from `from` to `to`.
fn claim(example: &str, from: &str, to: &str) -> String {
    assert!(example.contains(from), "no {from} in {example}");
    example.replace(from, to).replace("storage: 10Gi", "storage: 1Gi")
}

/// Checks pgbench's (TPC-B) invariant, which holds at any instant: the balances match the history.
fn assert_consistent(postgres: &Postgres<'_>, ordinal: u32) {
    let sums = "select (select sum(abalance) from pgbench_accounts) = (select coalesce(sum(delta), 0) from \
                pgbench_history) and (select sum(bbalance) from pgbench_branches) = (select sum(tbalance) from \
                pgbench_tellers)";
    assert_eq!(postgres.sql(ordinal, sums).unwrap(), "t");
}

#[test]
fn snapshot_under_load_is_restored_and_volume_in_use_is_cloned() {
    let test = "snapshot_under_load_is_restored_and_volume_in_use_is_cloned";
    let Some(cluster) = Fixture::find(test) else { return };
    let kinds = cluster.kubectl(&["api-resources", "-o", "name"]).unwrap();
    if !kinds.lines().any(|kind| kind == SNAPSHOTS) {
        println!("SKIPPED: {test}: the cluster has no snapshots (their CRDs and controller)");
        return;
    }
    let namespace = Namespace::new(&cluster, "holdfast-e2e-snapshots").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    postgres.exec(0, &["pgbench", "-U", "postgres", "-i", "-q", "-s", "5"]).unwrap();
    postgres.sql(0, "create table kept as select generate_series(1, 1000) as n").unwrap();

    let source = cluster.volume(&namespace.name, "data-pg-0").unwrap();
    let bench =
        "touch /tmp/go; while [ -e /tmp/go ]; do pgbench -U postgres -n -c 2 -T 2 || exit 1; done";
    std::thread::scope(|scope| {
        let running = scope.spawn(|| postgres.exec(0, &["bash", "-c", bench]));
        let committed = || postgres.sql(0, "select count(*) > 0 from pgbench_history");
        poll(TIMEOUT, || committed().ok().filter(|rows| rows == "t")).expect("pgbench commits");
        namespace.apply(SNAPSHOT).unwrap();
        let ready = poll(TIMEOUT, || {
            let snapshot = cluster.get(&[SNAPSHOTS, SNAPSHOT_NAME, "-n", &namespace.name]).ok()?;
            (snapshot["status"]["readyToUse"] == true).then_some(())
        });
        ready.expect("the snapshot becomes ready to use");
        postgres.exec(0, &["rm", "/tmp/go"]).unwrap();
        running.join().unwrap().unwrap();
    });
    let later = postgres.sql(0, "select count(*) from pgbench_history").unwrap();
    postgres.sql(0, "drop table kept").unwrap();

    // Revert in place, by the names that Kubernetes has.
    let revert =
        format!("volume revert {}/data-pg-0 {SNAPSHOT_NAME} --undo-name undo", namespace.name);
    let refusal = plugin(&cluster, &revert);
    assert!(refusal.contains(&format!("pod {}/pg-0", namespace.name)), "{refusal}");
    postgres.scale(0).unwrap();
    wait_for_output(&cluster, &revert, "reverted to");
    plugin(&cluster, "snapshot delete undo");
    postgres.scale(1).unwrap();
    assert_consistent(&postgres, 0);
    postgres.sql(0, "drop table kept").expect("the table is back");

    // Or delete the claim, and recreate it from the snapshot.
    postgres.scale(0).unwrap();
    cluster.kubectl(&["delete", "pvc", "data-pg-0", "-n", &namespace.name]).unwrap();
    namespace.apply(&claim(RESTORE, "pg-restored", "data-pg-0")).unwrap();
    postgres.scale(1).unwrap();
    assert_eq!(postgres.sql(0, "select count(*) from kept").unwrap(), "1000");
    assert_consistent(&postgres, 0);
    let then = postgres.sql(0, "select count(*) from pgbench_history").unwrap();
    let number = |text: &str| text.parse::<u64>().unwrap();
    assert!(0 < number(&then) && number(&then) <= number(&later), "{then} of {later}");

    // The StatefulSet's next pod adopts an existing claim with its name: a clone of the first
    // pod's.
    namespace.apply(&claim(CLONE, "pg-copy", "data-pg-1")).unwrap();
    postgres.scale(2).unwrap();
    assert_eq!(postgres.sql(1, "select count(*) from kept").unwrap(), "1000");
    assert_consistent(&postgres, 1);
    postgres.sql(1, "drop table kept").unwrap();
    assert_eq!(
        postgres.sql(0, "select count(*) from kept").unwrap(),
        "1000",
        "the clone is independent"
    );

    cluster.kubectl(&["delete", SNAPSHOTS, SNAPSHOT_NAME, "-n", &namespace.name]).unwrap();
    let nodes = cluster.nodes().unwrap();
    let gone = poll(TIMEOUT, || {
        let left = cluster.holdfast(&nodes[0], &["snapshot", "list"]).ok()?;
        left.as_array()?.iter().all(|row| row["volume_id"] != source.as_str()).then_some(())
    });
    gone.expect("the snapshot is deleted on the nodes as well");
}
