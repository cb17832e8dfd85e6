//! Kubernetes, every node and every pool are destroyed. Only a bucket and its key are left.

use super::support::{REINSTALL, at_next_boot, healthy, kubectl, lab, on_all, says, setup};
use kubernetes::fixture::{Fixture, Namespace, SYSTEM};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::{TIMEOUT, poll};

const NAME: &str = "holdfast-e2e-backups";
const SERVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/s3-server");
const BACKUPS: &str = include_str!("../../../../examples/backup-schedule.yaml");
const SNAPSHOTS: &str = include_str!("../../../../examples/snapshot-schedule.yaml");
const RESTORE: &str = include_str!("../../../../examples/backup-restore.yaml");
const CLASS: &str = include_str!("../../../../examples/storageclass-encrypted.yaml");
const SECRET: &str = "---\n{apiVersion: v1, kind: Secret, metadata: {name: volume-key}, stringData: {passphrase: kept outside the cluster}}";
const EXAMPLE_HOST: &str = "https://s3.example.org";

/// Runs a script on the administrator's machine, which is in the network of the lab's `kubectl`.
fn sh(cluster: &Fixture, script: &str) -> String {
    let wrapper = std::fs::read_to_string(cluster.program()).unwrap();
    let network = wrapper.split(' ').find(|word| word.starts_with("--net=")).unwrap();
    let script = format!(
        "{}; cd {}; unset {{http,https,all}}_proxy {{HTTP,HTTPS,ALL}}_PROXY
         export AWS_ACCESS_KEY_ID=tester AWS_SECRET_ACCESS_KEY=only-for-tests; {script}",
        setup(cluster),
        cluster.program().parent().unwrap().display()
    );
    lab::exec::run("nsenter", &[network, "bash", "-ec", &script]).unwrap().trim().to_owned()
}

/// Repeats `kubectl get ARGUMENTS` until its output contains `part`.
fn shows(cluster: &Fixture, arguments: &str, part: &str) {
    let get = || kubectl(cluster, &format!("get {arguments}"));
    assert!(
        poll(TIMEOUT, || get().contains(part).then_some(())).is_some(),
        "no {part:?} in {}",
        get()
    );
}

/// Waits for a successful run that starts after this call.
fn next_run(cluster: &Fixture, schedule: &str) {
    let status = || cluster.get(&[schedule]).unwrap()["status"].take();
    let before = status();
    let succeeded =
        || (status()["lastSuccessTime"].as_str() > before["startTime"].as_str()).then_some(());
    assert!(poll(TIMEOUT, succeeded).is_some(), "{}", status());
}

fn assert_has_rows(postgres: &Postgres, ordinal: u32, expected: &[u64]) {
    let rows = postgres.sql(ordinal, "select n from ledger").unwrap();
    let rows: Vec<u64> = rows.lines().map(|n| n.parse().unwrap()).collect();
    assert!(
        !expected.is_empty() && expected.iter().all(|n| rows.contains(n)),
        "{rows:?} lacks some of {expected:?}"
    );
    println!(
        "pg-{ordinal} has all {} rows that were acknowledged before the backup",
        expected.len()
    );
}

#[test]
fn database_returns_from_a_scheduled_backup() {
    let Some(cluster) = lab("database_returns_from_a_scheduled_backup") else { return };
    let (cluster, nodes) = (&cluster, cluster.nodes().unwrap());
    let api = kubectl(cluster, "config view -o jsonpath={.clusters[0].cluster.server}");
    let host = format!("{}:9000", api.rsplit_once(':').unwrap().0.replace("https", "http"));
    let documented = |section| {
        sh(cluster, &lab::runbook::block(section, 0).unwrap().replace(EXAMPLE_HOST, &host))
    };
    let server = sh(cluster, &format!("{SERVER} minio s3"));
    let namespace = Namespace::new(cluster, NAME).unwrap();
    namespace.apply(&format!("{CLASS}{SECRET}")).unwrap();
    let spec = Spec { class: "holdfast-encrypted", ..Spec::default() };
    let postgres = Postgres::start(cluster, &namespace, &spec).unwrap();
    let ledger = Ledger::start(cluster, &namespace, &nodes[0]).unwrap();

    let backups = BACKUPS
        .replace(EXAMPLE_HOST, &host)
        .replace("7, keepWithin: 30d}", "1}\n  bandwidthLimit: 100Mi");
    let schedule = |line| namespace.apply(&backups.replace("30 2 * * *", line));
    assert!(format!("{:#}", schedule("nightly").unwrap_err()).contains("spec.schedule"));
    schedule("0 25 * * *").unwrap();
    shows(cluster, "backupschedules", "spec.schedule");
    says(cluster, "status", "BACKUP OVERDUE");
    schedule("30 2 * * *").unwrap();
    shows(cluster, "backuptargets", "Secret offsite");
    shows(cluster, "events -n default", "TestFailed");
    says(cluster, "why nightly", "Secret offsite");
    says(cluster, "status", "schedule nightly fails");
    documented("Schedule backups");
    namespace.apply(&SNAPSHOTS.replace("\"0 ", "\"* ").replace("24", "1")).unwrap();
    schedule("* * * * *").unwrap();
    shows(cluster, "backupschedules -o yaml", "lastSuccessTime");
    next_run(cluster, "backupschedule/nightly");
    says(cluster, "status", "backed up: 1 of");
    let list = format!(
        "holdfast --json backup list --target s3:{host}/backups/home --key-file backup.key"
    );
    assert!(
        poll(TIMEOUT, || (sh(cluster, &format!("{list} | jq length")) == "1").then_some(()))
            .is_some()
    );
    says(
        cluster,
        r#"--json snapshot list | jq -c 'map(.name | split("/")[0]) | sort'"#,
        r#"["holdfast-backup","schedule"]"#,
    );
    kubectl(cluster, r#"patch backupschedule/nightly --type=merge -p {"spec":{"suspend":true}}"#);
    let taken: f64 = sh(cluster, &format!("{list} | jq '.[-1].unix_ms / 1000'")).parse().unwrap();
    let rows = Vec::from_iter(
        ledger.record().unwrap().acknowledged.iter().filter(|row| row.at < taken).map(|row| row.n),
    );

    let restore = RESTORE
        .replace("restored", "data-pg-1")
        .replace("replicated", "encrypted")
        .replace("10Gi", "2Gi");
    namespace.apply(&restore.replace("data-pg-0", "typo")).unwrap();
    kubectl(cluster, &format!("scale statefulset/pg -n {NAME} --replicas=2"));
    shows(cluster, &format!("events -n {NAME}"), "the target has none");
    namespace.apply(&restore).unwrap();
    postgres.ready(1).unwrap();
    assert_has_rows(&postgres, 1, &rows);
    let claims = || kubectl(cluster, &format!("get pvc -n {NAME} -o name")).lines().count();
    assert!(
        poll(TIMEOUT, || (claims() == 2).then_some(())).is_some(),
        "the temporary claim remains"
    );

    nodes.iter().for_each(|node| {
        at_next_boot(cluster, node, &format!("{REINSTALL}; rm /var/lib/holdfast/pool"))
    });
    on_all(cluster, "crash", &nodes);
    sh(cluster, &format!("kill -9 {server}"));
    cluster.fault("new-control-plane", "all").unwrap();
    on_all(cluster, "boot", &nodes);
    let server = sh(cluster, &format!("{SERVER} minio s3"));
    says(cluster, "status", "healthy: 3 of 3 nodes up, 0 volumes");
    says(cluster, "events", "UpgradeFinalized");

    println!("{}", documented("Restore"));
    shows(cluster, &format!("pvc -n {NAME} -l app=pg"), "Bound");
    namespace.apply(SECRET).unwrap();
    assert_has_rows(&Postgres::start(cluster, &namespace, &spec).unwrap(), 0, &rows);
    sh(cluster, &format!("kill -9 {server}"));

    back_up_to_a_directory(cluster, &namespace);
    shows(
        cluster,
        "pv -o jsonpath={.items[?(@.spec.csi)].spec.persistentVolumeReclaimPolicy}",
        "Delete",
    );
    drop(namespace);
    says(cluster, "status", " 0 volumes");
    healthy(cluster);
}

/// A local PersistentVolume stands for an NFS share.
fn back_up_to_a_directory(cluster: &Fixture, namespace: &Namespace) {
    cluster.on_node("n1", "install -d -o 65532 /var/share").unwrap();
    let share = "---\n{apiVersion: v1, kind: PersistentVolume, metadata: {name: share}, spec: {accessModes: [ReadWriteOnce], \
        capacity: {storage: 1Gi}, local: {path: /var/share}, nodeAffinity: {required: {nodeSelectorTerms: \
        [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [n1]}]}]}}}}\n---\n\
        {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: share}, spec: {accessModes: [ReadWriteOnce], \
        storageClassName: '', volumeName: share, resources: {requests: {storage: 1Gi}}}}\n---\n\
        {apiVersion: v1, kind: Secret, metadata: {name: offsite}, stringData: {key: another key}}";
    cluster.kubectl_with(&["apply", "-n", SYSTEM, "-f", "-"], share).unwrap();
    let url = format!("url: s3:{EXAMPLE_HOST}/backups/home");
    namespace
        .apply(&BACKUPS.replace(&url, "directory: {persistentVolumeClaim: {claimName: share}}"))
        .unwrap();
    shows(cluster, "backupschedules -o yaml", "lastSuccessTime");
    assert!(cluster.on_node("n1", "ls /var/share").unwrap().contains("snapshots"));
    kubectl(cluster, "delete backupschedules,backuptargets --all");
    cluster.kubectl_with(&["delete", "-n", SYSTEM, "-f", "-"], share).unwrap();
}
