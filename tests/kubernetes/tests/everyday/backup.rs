//! What a backup tool does: takes a VolumeGroupSnapshot, and asks for allocated and changed blocks.
//! The verifier of kubernetes-csi/external-snapshot-metadata judges the answers.

use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll};
use serde_json::{Value, json};

const NAME: &str = "holdfast-e2e-backup";
const IMAGE: &str = "localhost/snapshot-verifier:lab";
const GROUP: &str = include_str!("../../../../examples/group-snapshot.yaml");
const SNAPSHOT: &str = include_str!("../../../../examples/snapshot.yaml");
const SCHEDULE: &str = include_str!("../../../../examples/snapshot-schedule.yaml");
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
    let of_data = |it: &&Value| it["spec"]["source"]["persistentVolumeClaimName"] == "data";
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
    let gone = poll(TIMEOUT, || {
        let left = cluster.holdfast(&node, &["snapshot", "list"]).ok()?;
        left.as_array()?.iter().all(|it| it["group_id"] == "").then_some(())
    });
    gone.expect("the group is deleted on the nodes as well");
    cluster.kubectl(&["delete", "clusterrole,clusterrolebinding", NAME]).unwrap();
    schedule_takes_the_pods_claims_together(&cluster, &namespace, &node);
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
    let all = cluster.holdfast(node, &["snapshot", "list"]).unwrap();
    let groups = all.as_array().unwrap().iter().filter_map(|it| it["group_id"].as_str());
    let groups = Vec::from_iter(groups.filter(|id| !id.is_empty()));
    assert_eq!(groups, [groups[0]; 2]);
    cluster.holdfast(node, &["snapshot", "delete", "--group", groups[0]]).unwrap();
}
