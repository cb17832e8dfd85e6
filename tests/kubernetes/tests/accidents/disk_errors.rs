//! All disks return errors for a moment, while a pod has unflushed writes.

use super::support::{healthy, lab, says};
use kubernetes::fixture::{Fixture, Namespace, now};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::{TIMEOUT, poll};

/// A pod that writes to a raw volume all the time, never flushes, and ignores errors.
const WRITER: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: writer}
spec:
  serviceName: writer
  selector: {matchLabels: {app: writer}}
  template:
    metadata: {labels: {app: writer}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: IMAGE
        imagePullPolicy: IfNotPresent
        command: [bash, -c, "exec 3<>/volume; while sleep 0.02; do $WRITE && echo written; done"]
        env: [{name: WRITE, value: "dd if=/dev/urandom of=/volume bs=4K count=1 oflag=direct status=none"}]
        volumeDevices: [{name: data, devicePath: /volume}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      storageClassName: holdfast-replicated
      volumeMode: Block
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 64Mi}}
"#;

/// Makes all pool files immutable until it is dropped. ext4 then fails writes to open files, too.
struct FailingDisks<'a>(&'a Fixture);

impl FailingDisks<'_> {
    fn chattr(&self, flag: &str) {
        let command = &format!("chattr {flag} /var/lib/holdfast/pool");
        std::thread::scope(|scope| {
            for node in self.0.nodes().unwrap() {
                scope.spawn(move || self.0.on_node(&node, command));
            }
        });
    }
}

impl Drop for FailingDisks<'_> {
    fn drop(&mut self) {
        self.chattr("-i");
    }
}

#[test]
#[ignore = "only in `make prove`"]
fn pod_that_lost_unflushed_writes_restarts_by_itself() {
    let Some(cluster) = lab("pod_that_lost_unflushed_writes_restarts_by_itself") else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-disk-errors").unwrap();
    namespace.apply(&WRITER.replace("IMAGE", &cluster.postgres)).unwrap();
    let _postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    let ledger = Ledger::start(&cluster, &namespace, &cluster.nodes().unwrap()[0]).unwrap();
    let writing = || {
        let pod = cluster.get(&["pod/writer-0", "-n", &namespace.name]).ok()?;
        let last =
            cluster.kubectl(&["logs", "writer-0", "-n", &namespace.name, "--tail=1"]).ok()?;
        last.contains("written").then(|| pod["metadata"]["uid"].clone())
    };
    let before = poll(TIMEOUT, writing).expect("the writer runs");

    let disks = FailingDisks(&cluster);
    disks.chattr("+i");
    says(&cluster, "status", "no in-sync replica is reachable");
    drop(disks);

    poll(TIMEOUT, || writing().filter(|uid| *uid != before)).expect("a new pod writes");
    ledger.after(now(), TIMEOUT).expect("the database commits again");
    healthy(&cluster);
    println!("{} acknowledged rows, none lost", ledger.audit().unwrap().acknowledged.len());
}
