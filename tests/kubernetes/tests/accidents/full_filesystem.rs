//! The filesystem with the pool file and the Raft log fills up on every node at once.

use super::support::{healthy, kubectl, lab, on_all, runbook, says, write};
use kubernetes::TIMEOUT;
use kubernetes::fixture::{Namespace, SYSTEM, now};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};

const SECTION: &str = "The filesystem under a pool or a Raft log is full";

/// Moves Holdfast's directory to a filesystem that a test may fill.
const OWN_FILESYSTEM: &str = "
if [ ! -e /var/holdfast.img ]; then
  mv /var/lib/holdfast /var/lib/holdfast.old
  mkdir /var/lib/holdfast
  mkfs.ext4 -q -m 0 -T largefile /var/holdfast.img 13G
  mount -o loop /var/holdfast.img /var/lib/holdfast
  mv /var/lib/holdfast.old/* /var/lib/holdfast/
else
  mount -o loop /var/holdfast.img /var/lib/holdfast
fi";
const FILL: &str = "cd /var/lib/holdfast; fallocate -l 13G other; cat /dev/zero >>other; sync -f .; \
                    cat /dev/zero 2>&1 >>other";

#[test]
#[ignore = "only in `make prove`"]
fn database_keeps_committing_on_full_filesystems() {
    let Some(cluster) = lab("database_keeps_committing_on_full_filesystems") else { return };
    let nodes = cluster.nodes().unwrap();
    // Only the lab asks for sparse pool files.
    let pools = kubectl(&cluster, &format!("get configmap/holdfast-pools -n {SYSTEM} -o json"));
    cluster
        .kubectl_with(
            &["replace", "-f", "-"],
            &pools.replace(r#"sparse\":true"#, r#"sparse\":false"#),
        )
        .unwrap();
    nodes.iter().for_each(|node| write(&cluster, node, "/var/boot.d/filesystem", OWN_FILESYSTEM));
    on_all(&cluster, "crash", &nodes);
    on_all(&cluster, "boot", &nodes);
    healthy(&cluster);
    let namespace = Namespace::new(&cluster, "holdfast-e2e-full").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    let ledger = Ledger::start(&cluster, &namespace, &nodes[0]).unwrap();

    for node in &nodes {
        assert!(cluster.on_node(node, FILL).unwrap().contains("No space left on device"));
    }
    says(&cluster, "status", "the filesystem below the Raft log");
    assert!(runbook(&cluster, SECTION, 0).contains("/var/lib/holdfast"));
    // About 80 MiB of blocks that the volume has never written.
    let table = "create table bulk as select repeat('x', 1000) from generate_series(1, 40000)";
    postgres.sql(0, &format!("{table}; checkpoint")).unwrap();
    let on = format!("--field-selector=spec.nodeName={}", postgres.node(0).unwrap());
    kubectl(&cluster, &format!("delete pods -n {SYSTEM} -l app.kubernetes.io/component=node {on}"));
    ledger.after(now(), TIMEOUT).expect("the replicator's pod restarts on a full filesystem");

    nodes.iter().for_each(|node| drop(cluster.on_node(node, "rm /var/lib/holdfast/other")));
    healthy(&cluster);
    runbook(&cluster, SECTION, 1);
    assert_eq!(postgres.sql(0, "select count(*) from bulk").unwrap(), "40000");
    println!("{} acknowledged rows, none lost", ledger.audit().unwrap().acknowledged.len());
}
