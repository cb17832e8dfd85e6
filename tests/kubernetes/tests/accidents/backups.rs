//! Kubernetes, every node and every pool are destroyed. Only a bucket and its key are left.

use super::support::{REINSTALL, at_next_boot, healthy, kubectl, lab, on_all, says, setup};
use kubernetes::fixture::{Fixture, Namespace, SYSTEM};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::{TIMEOUT, poll};
use std::thread;

const NAME: &str = "holdfast-e2e-backups";
const SERVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/s3-server");
const BACKUPS: &str = include_str!("../../../../examples/backup-schedule.yaml");
const SNAPSHOTS: &str = include_str!("../../../../examples/snapshot-schedule.yaml");
const RESTORE: &str = include_str!("../../../../examples/backup-restore.yaml");
const OR_EMPTY: &str = include_str!("../../../../examples/backup-restore-or-empty.yaml");
const CLASS: &str = include_str!("../../../../examples/storageclass-encrypted.yaml");
const SECRET: &str = "---\n{apiVersion: v1, kind: Secret, metadata: {name: volume-key}, stringData: {passphrase: kept outside the cluster}}";
const CREATE_SECRET: &str = "1. Create the backup key and its Secret";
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

/// Applies the one manifest of the database, and runs `meanwhile` while its claim waits for the target.
fn deploy<'a>(
    cluster: &'a Fixture,
    namespace: &'a Namespace,
    meanwhile: impl FnOnce(),
) -> Postgres<'a> {
    let claim = OR_EMPTY.replace("replicated", "encrypted").replace("10Gi", "1Gi");
    namespace.apply(&format!("{claim}{SECRET}")).unwrap();
    let spec = Spec { class: "holdfast-encrypted", ..Spec::default() };
    thread::scope(|scope| {
        let started = scope.spawn(|| Postgres::start(cluster, namespace, &spec));
        meanwhile();
        started.join().unwrap().unwrap()
    })
}

/// Waits until the claim of the database says why it waits, and checks that it has no volume.
fn waits_because(cluster: &Fixture, cause: &str) {
    shows(
        cluster,
        &format!("pvc/data-pg-0 -n {NAME} -o jsonpath={{.metadata.annotations}}"),
        cause,
    );
    says(cluster, &format!("why pod/{NAME}/pg-0"), cause);
    says(cluster, "status", "3 of 3 nodes up, 0 volumes");
}

#[test]
#[ignore = "only in `make prove`"]
fn database_returns_from_a_scheduled_backup() {
    let Some(cluster) = lab("database_returns_from_a_scheduled_backup") else { return };
    let cluster = &cluster;
    let nodes = cluster.nodes().unwrap();
    let api = kubectl(cluster, "config view -o jsonpath={.clusters[0].cluster.server}");
    let host = format!("{}:9000", api.rsplit_once(':').unwrap().0.replace("https", "http"));
    let documented = |section| {
        let block = lab::runbook::block(section, 0).unwrap().replace(EXAMPLE_HOST, &host);
        sh(cluster, &block.replace("holdfast backup restore", "echo yes | holdfast backup restore"))
    };
    let server = sh(cluster, &format!("{SERVER} minio s3"));
    let namespace = Namespace::new(cluster, NAME).unwrap();
    let backups = BACKUPS
        .replace(EXAMPLE_HOST, &host)
        .replace("7, keepWithin: 30d}", "1}\n  bandwidthLimit: 100Mi");
    let schedule = |line| namespace.apply(&backups.replace("30 2 * * *", line));
    let (target, _) = backups.split_once("---").unwrap();
    namespace.apply(&format!("{CLASS}---\n{target}")).unwrap();
    let postgres = deploy(cluster, &namespace, || {
        waits_because(cluster, "Secret");
        schedule("30 2 * * *").unwrap();
        shows(cluster, "backuptargets", "Secret offsite is missing");
        shows(cluster, "events -n default", "TestFailed");
        says(cluster, "why nightly", "Secret offsite");
        says(cluster, "status", "schedule nightly fails");
        documented(CREATE_SECRET);
    });
    shows(cluster, &format!("events -n {NAME}"), "StartedEmpty");
    let ledger = Ledger::start(cluster, &namespace, &nodes[0]).unwrap();

    assert!(format!("{:#}", schedule("nightly").unwrap_err()).contains("spec.schedule"));
    schedule("0 25 * * *").unwrap();
    shows(cluster, "backupschedules", "spec.schedule");
    says(cluster, "status", "BACKUP OVERDUE");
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
    // The next run is due on a leap day, which begins an hour earlier in the example's time zone.
    schedule("0 0 29 2 *").unwrap();
    shows(cluster, "backupschedule/nightly -o jsonpath={.status.nextTime}", "-02-28T23:00");
    shows(cluster, "backupschedule/nightly -o jsonpath={.status.state}", "Idle");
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
    shows(cluster, &format!("pvc/data-pg-1 -n {NAME} -o yaml"), "cannot restore yet");
    namespace.apply(&restore).unwrap();
    postgres.ready(1).unwrap();
    assert_has_rows(&postgres, 1, &rows);
    let claims = || kubectl(cluster, &format!("get pvc -n {NAME} -o name")).lines().count();
    assert!(
        poll(TIMEOUT, || (claims() == 2).then_some(())).is_some(),
        "the temporary claim remains"
    );
    kubectl(cluster, &format!("label pvc/data-pg-1 -n {NAME} app=pg"));
    sh(cluster, &format!("holdfast backup create {NAME}/data-pg-1"));

    for node in &nodes {
        at_next_boot(cluster, node, &format!("{REINSTALL}; rm /var/lib/holdfast/pool"));
    }
    on_all(cluster, "crash", &nodes);
    sh(cluster, &format!("kill -9 {server}"));
    cluster.fault("new-control-plane", "all").unwrap();
    on_all(cluster, "boot", &nodes);
    says(cluster, "status", "healthy: 3 of 3 nodes up, 0 volumes");
    says(cluster, "events", "UpgradeFinalized");

    // The same manifests as in the first deployment, while S3 is still away.
    kubectl(cluster, &format!("create namespace {NAME}"));
    namespace.apply(&format!("{CLASS}---\n{target}")).unwrap();
    let secret = lab::runbook::block(CREATE_SECRET, 0).unwrap();
    sh(cluster, &secret[secret.find("kubectl create secret").unwrap()..]);
    let mut server = String::new();
    let postgres = deploy(cluster, &namespace, || {
        waits_because(cluster, "unreachable");
        server = sh(cluster, &format!("{SERVER} minio s3"));
    });
    assert_has_rows(&postgres, 0, &rows);

    println!("{}", documented("Restore all claims with one command"));
    shows(cluster, &format!("pvc -n {NAME} -l app=pg"), "data-pg-1");
    kubectl(cluster, &format!("scale statefulset/pg -n {NAME} --replicas=2"));
    postgres.ready(1).unwrap();
    assert_has_rows(&postgres, 1, &rows);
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
    kubectl(cluster, "annotate backuptarget/offsite holdfast.dev/new=true");
    namespace
        .apply(&BACKUPS.replace(&url, "directory: {persistentVolumeClaim: {claimName: share}}"))
        .unwrap();
    shows(cluster, "backupschedules -o yaml", "lastSuccessTime");
    assert!(cluster.on_node("n1", "ls /var/share").unwrap().contains("snapshots"));
    kubectl(cluster, "delete backupschedules,backuptargets --all");
    cluster.kubectl_with(&["delete", "-n", SYSTEM, "-f", "-"], share).unwrap();
}
