//! What a backup tool does: takes a VolumeGroupSnapshot, and asks for allocated and changed blocks.
//! The verifier of kubernetes-csi/external-snapshot-metadata judges the answers. Then Holdfast's own
//! schedules take the same claims.

use kubernetes::fixture::{Fixture, Namespace, SYSTEM};
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll};
use serde_json::{Value, json};

const NAME: &str = "holdfast-e2e-backup";
const IMAGE: &str = "localhost/snapshot-verifier:lab";
const GROUP: &str = include_str!("../../../../examples/group-snapshot.yaml");
const SNAPSHOT: &str = include_str!("../../../../examples/snapshot.yaml");
const SCHEDULE: &str = include_str!("../../../../examples/snapshot-schedule.yaml");
const RESTORE: &str = include_str!("../../../../examples/backup-restore.yaml");
const PERMISSIONS: &str = r#"
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: NAME}
rules:
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots, volumesnapshotcontents], verbs: [get]}
- {apiGroups: [cbt.storage.k8s.io], resources: [snapshotmetadataservices], verbs: [get]}
- {apiGroups: [""], resources: [serviceaccounts/token], resourceNames: [backup], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: NAME}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: NAME}
subjects: [{kind: ServiceAccount, name: backup, namespace: NAME}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: backup}
"#;
/// A target on a Holdfast volume. Its objects are in Holdfast's namespace.
const TARGET: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: NAME}
spec: {accessModes: [ReadWriteOnce], storageClassName: holdfast-single, resources: {requests: {storage: 256Mi}}}
---
apiVersion: v1
kind: Secret
metadata: {name: NAME}
stringData: {key: only for tests}
---
apiVersion: holdfast.dev/v1alpha1
kind: BackupTarget
metadata: {name: NAME}
spec: {secretName: NAME, directory: {persistentVolumeClaim: {claimName: NAME}}}
"#;
/// It has neither a selector nor a retention, and would take five minutes until its limit is raised.
const BACKUP_SCHEDULE: &str = r#"
apiVersion: holdfast.dev/v1alpha1
kind: BackupSchedule
metadata: {name: NAME}
spec: {target: NAME, schedule: "0 0 29 2 *", timeZone: Asia/Kolkata, namespaces: [NAME, SYSTEM], bandwidthLimit: 128Ki}
"#;

/// A pod with the raw block volumes `/data` and `/wal`.
fn workload() -> String {
    let names = ["data", "wal"];
    let [data, wal] = names.map(|name| {
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name, "labels": {"app": "pg"}},
            "spec": {"storageClassName": "holdfast-replicated", "volumeMode": "Block", "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": "32Mi"}}}})
    });
    let devices = names.map(|name| json!({"name": name, "devicePath": format!("/{name}")}));
    let volumes =
        names.map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "user"}, "spec": {
        "serviceAccountName": "backup", "terminationGracePeriodSeconds": 1, "volumes": volumes,
        "containers": [{"name": "main", "image": IMAGE, "command": ["sleep", "infinity"], "volumeDevices": devices}]}});
    json!({"apiVersion": "v1", "kind": "List", "items": [data, wal, pod]}).to_string()
}

#[test]
fn group_snapshot_and_changed_blocks_pass_the_verifier() {
    let test = "group_snapshot_and_changed_blocks_pass_the_verifier";
    let Some(cluster) = Fixture::with_image(test, IMAGE) else { return };
    let namespace = Namespace::new(&cluster, NAME).unwrap();
    let kubectl = |args: &[&str]| cluster.kubectl(&[&["-n", NAME], args].concat());
    let shell = |script: &str| kubectl(&["exec", "user", "--", "bash", "-ec", script]);
    let write = |blocks: &str| {
        shell(&format!("for at in {blocks}; do dd if=/dev/urandom of=/data bs=4K seek=$at count=2 oflag=direct; done")).unwrap();
    };
    let ready = |kind: &str| {
        kubectl(&[
            "wait",
            "--for=jsonpath={.status.readyToUse}=true",
            KUBECTL_TIMEOUT,
            kind,
            "--all",
        ])
        .unwrap();
    };
    let verify = |snapshot: &str, base: &str| {
        shell(&format!("snapshot-verifier {NAME} {snapshot} '{base}' /data /tmp/backup"))
    };
    namespace.apply(&PERMISSIONS.replace("NAME", NAME)).unwrap();
    namespace.apply(&workload()).unwrap();
    kubectl(&["wait", "--for=condition=Ready", KUBECTL_TIMEOUT, "pod/user"]).unwrap();
    shell("truncate -s $(blockdev --getsize64 /data) /tmp/backup").unwrap();

    write("0 1023 3000 8190");
    namespace.apply(GROUP).unwrap();
    ready("volumegroupsnapshots");
    ready("volumesnapshots");
    let members = cluster.get(&["volumesnapshots", "-n", NAME]).unwrap();
    let members = members["items"].as_array().unwrap();
    assert_eq!(members.len(), 2);
    let of_data = |object: &&Value| object["spec"]["source"]["persistentVolumeClaimName"] == "data";
    let full = members.iter().find(of_data).unwrap()["metadata"]["name"].as_str().unwrap();
    verify(full, "").unwrap();

    write("1 2047 5000");
    shell("blkdiscard -f -o 11MiB -l 1MiB /data").unwrap();
    namespace.apply(&SNAPSHOT.replace("data-pg-0", "data")).unwrap();
    ready("volumesnapshots");
    // The verifier notices a list that is too short: this one lacks the discarded range.
    let incomplete = format!(
        "{:#}",
        shell(&format!(
            "cp /tmp/backup /tmp/copy; snapshot-verifier {NAME} pg-monday '' /data /tmp/copy"
        ))
        .unwrap_err()
    );
    assert!(incomplete.contains("do not match"), "{incomplete}");
    verify("pg-monday", full).unwrap();

    kubectl(&["delete", "volumegroupsnapshot/before-upgrade", "volumesnapshot/pg-monday"]).unwrap();
    let node = cluster.nodes().unwrap().remove(0);
    let gone = poll(TIMEOUT, || groups(&cluster, &node, "").is_empty().then_some(()));
    gone.expect("the group is deleted on the nodes as well");
    cluster.kubectl(&["delete", "clusterrole,clusterrolebinding", NAME]).unwrap();
    schedule_takes_the_pods_claims_together(&cluster, &namespace, &node);
    shell("dd if=/dev/urandom of=/wal bs=1M count=32 oflag=direct").unwrap();
    backup_outlives_its_mover_and_is_verified(&cluster, &namespace, &node);
}

fn schedule_takes_the_pods_claims_together(cluster: &Fixture, namespace: &Namespace, node: &str) {
    // Creating it starts a run, and the next one is due on a leap day.
    namespace
        .apply(&format!("{}  namespaces: [{NAME}]", SCHEDULE.replace("0 * * * *", "0 0 29 2 *")))
        .unwrap();
    cluster
        .kubectl(&[
            "wait",
            "--for=jsonpath={.status.lastSuccessTime}",
            KUBECTL_TIMEOUT,
            "snapshotschedule/hourly",
        ])
        .unwrap();
    cluster.kubectl(&["delete", "snapshotschedule/hourly"]).unwrap();
    let groups = groups(cluster, node, "schedule/");
    assert_eq!(groups, [groups[0].as_str(); 2]);
    cluster.administer(&["snapshot", "delete", "--group", &groups[0]]).unwrap();
}

/// The group id of each group snapshot of this scenario's claims. Other scenarios have theirs.
fn groups(cluster: &Fixture, node: &str, prefix: &str) -> Vec<String> {
    let volumes = ["data", "wal"].map(|claim| json!(cluster.volume(NAME, claim).unwrap()));
    let all = poll(TIMEOUT, || cluster.holdfast(node, &["snapshot", "list"]).ok()).unwrap();
    let mut groups = Vec::new();
    for snapshot in all.as_array().unwrap() {
        let is_wanted = snapshot["name"].as_str().unwrap().starts_with(prefix);
        if is_wanted && volumes.contains(&snapshot["volume_id"]) && snapshot["group_id"] != "" {
            groups.push(snapshot["group_id"].as_str().unwrap().to_owned());
        }
    }
    groups
}

/// Waits for a status of `object` that is `wanted`.
#[track_caller]
fn status_of(cluster: &Fixture, object: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    let status = || cluster.get(&[object]).unwrap()["status"].take();
    let found = poll(TIMEOUT, || Some(status()).filter(&wanted));
    assert!(found.is_some(), "{object}: {}", status());
    found.unwrap()
}

/// Evicts the running mover of a backup, as `kubectl drain` does, and waits for the next one.
fn evict_mover(cluster: &Fixture) {
    let target = cluster.get(&["backuptarget", NAME]).unwrap();
    let ours = format!("-lholdfast.dev/target={}", target["metadata"]["uid"].as_str().unwrap());
    let running = || {
        let pods =
            cluster.get(&["pods", "-n", SYSTEM, &ours, "--field-selector=status.phase=Running"]);
        let pods = pods.unwrap();
        let names =
            pods["items"].as_array()?.iter().filter_map(|pod| pod["metadata"]["name"].as_str());
        names.map(String::from).find(|name| name.starts_with("holdfast-backup-"))
    };
    let pod = poll(TIMEOUT, running).expect("a mover runs");
    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}});
    let path = format!("/api/v1/namespaces/{SYSTEM}/pods/{pod}/eviction");
    cluster.kubectl_with(&["create", "--raw", &path, "-f", "-"], &eviction.to_string()).unwrap();
    poll(TIMEOUT, || running().filter(|next| *next != pod)).expect("another mover runs");
}

fn backup_outlives_its_mover_and_is_verified(cluster: &Fixture, namespace: &Namespace, node: &str) {
    let target = format!("backuptarget/{NAME}");
    let schedule = format!("backupschedule/{NAME}");
    let request = |object: &str| cluster.kubectl(&["annotate", object, "holdfast.dev/run-now=1"]);
    // A controller that lags may have repeated the last step of the deleted SnapshotSchedule.
    let snapshots = || groups(cluster, node, "holdfast-backup/");
    let target_objects = TARGET.replace("NAME", NAME);
    cluster.kubectl_with(&["apply", "-n", SYSTEM, "-f", "-"], &target_objects).unwrap();
    status_of(cluster, &target, |status| status["state"] == "Ready");

    let slow = BACKUP_SCHEDULE.replace("NAME", NAME).replace("SYSTEM", SYSTEM);
    namespace.apply(&slow).unwrap();
    let started = status_of(cluster, &schedule, |status| status["steps"][0]["hasBegun"] == true);
    assert_eq!(started["groups"], 1, "the target's own claim is left out: {started}");
    assert!(started["nextTime"].as_str().unwrap().ends_with("-02-28T18:30:00Z"), "{started}");
    let taken = snapshots();
    assert_eq!(taken.len(), 2);
    evict_mover(cluster);
    // This mover needs the target's claim at the same time.
    request(&target).unwrap();
    let tested = status_of(cluster, &target, |status| status["runNow"] == "1");
    assert_eq!(tested["state"], "Ready", "{tested}");
    let continued =
        status_of(cluster, &schedule, |status| status["steps"][0]["progress"].is_string());
    assert_eq!(continued["state"], "Running", "{continued}");
    assert!(continued["steps"][0]["failures"].is_null(), "{continued}");
    assert_eq!(snapshots(), taken);

    namespace.apply(&slow.replace("128Ki", "1Gi")).unwrap();
    status_of(cluster, &schedule, |status| status["run"] == 2);
    request(&schedule).unwrap();
    let is_done = |status: &Value| status["runNow"] == "1" && status["state"] != "Running";
    let done = status_of(cluster, &schedule, is_done);
    assert_eq!(done["state"], "Idle", "{done}");
    assert_eq!(done["run"], 3, "{done}");
    assert_eq!(done["lastSuccessTime"], done["startTime"]);
    status_of(cluster, &schedule, |status| status["lastVerifiedTime"].is_string());
    // The Event follows the status.
    let described = || cluster.kubectl(&["describe", &schedule]).unwrap();
    let announced = poll(TIMEOUT, || described().contains("RunSucceeded").then_some(()));
    assert!(announced.is_some(), "{}", described());
    let jobs = cluster.kubectl(&["get", "jobs", "-n", SYSTEM]).unwrap();
    assert!(!jobs.contains("holdfast-prune-"), "{jobs}");
    println!("{}", cluster.kubectl(&["get", "backuptargets,backupschedules"]).unwrap());

    cluster.kubectl(&["delete", &schedule]).unwrap();
    raw_backup_is_refused_for_a_filesystem(cluster, namespace, node);
    cluster.kubectl_with(&["delete", "-n", SYSTEM, "-f", "-"], &target_objects).unwrap();
}

fn raw_backup_is_refused_for_a_filesystem(cluster: &Fixture, namespace: &Namespace, node: &str) {
    namespace.apply(&RESTORE.replace("offsite", NAME).replace("data-pg-0", "data")).unwrap();
    // This takes the place of a pod.
    let selected = format!("volume.kubernetes.io/selected-node={node}");
    cluster.kubectl(&["annotate", "-n", NAME, "pvc/restored", &selected]).unwrap();
    let claim = || cluster.get(&["pvc/restored", "-n", NAME]).unwrap().to_string();
    let refused = poll(TIMEOUT, || claim().contains("allowVolumeModeChange").then_some(()));
    assert!(refused.is_some(), "{}", claim());
}
