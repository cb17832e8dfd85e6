//! Backups handled without their key: from a manifest, `kubectl holdfast` and the web UI.

use super::operator::{plugin, wait_for_output};
use super::web::User;
use kubernetes::deployment::{deployment, rolled_out};
use kubernetes::fixture::{Fixture, Namespace, SYSTEM};
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll};
use serde_json::{Value, json};

const NAME: &str = "holdfast-e2e-restore";
const OTHER: &str = "holdfast-e2e-restore-other";
const OR_EMPTY: &str = include_str!("../../../../examples/backup-restore-or-empty.yaml");
const IN_PLACE: &str = include_str!("../../../../examples/backup-restore-in-place.yaml");
/// A local PersistentVolume stands for an NFS share. The next run of the schedule is due on a leap day.
const TARGET: &str = "
apiVersion: v1
kind: PersistentVolume
metadata: {name: nas}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  local: {path: /var/nas}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [NODE]}]}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: nas}
spec: {accessModes: [ReadWriteOnce], storageClassName: '', volumeName: nas, resources: {requests: {storage: 1Gi}}}
---
{apiVersion: v1, kind: Secret, metadata: {name: nas}, stringData: {key: only in the cluster}}
---
apiVersion: holdfast.dev/v1alpha1
kind: BackupTarget
metadata: {name: nas}
spec: {secretName: nas, directory: {persistentVolumeClaim: {claimName: nas}}, restoreNamespaceSelector: {matchLabels: {restore: nas}}}
";
const SCHEDULE: &str = "
apiVersion: holdfast.dev/v1alpha1
kind: BackupSchedule
metadata: {name: nas}
spec: {target: nas, schedule: 0 0 29 2 *, namespaces: [holdfast-e2e-restore]}
";

/// Runs kubectl with arguments that are separated by spaces.
fn kubectl(cluster: &Fixture, arguments: &str) -> String {
    cluster.kubectl(&Vec::from_iter(arguments.split(' '))).unwrap()
}

/// Repeats `kubectl get ARGUMENTS` until its output contains `part`.
fn shows(cluster: &Fixture, arguments: &str, part: &str) {
    let get = || kubectl(cluster, &format!("get {arguments}"));
    let found = poll(TIMEOUT, || get().contains(part).then_some(()));
    assert!(found.is_some(), "no {part:?} in {}", get());
}

/// Runs `holdfast backup ARGUMENTS` with the target, and returns all that it prints.
fn backup(cluster: &Fixture, arguments: &str) -> String {
    let printed = plugin(cluster, &format!("backup {arguments} --target nas"));
    println!("{printed}");
    printed
}

/// Runs a script in the pod of the namespace's Deployment, once that is ready.
fn shell(cluster: &Fixture, namespace: &Namespace, script: &str) -> String {
    let exec = ["exec", "-n", &namespace.name, "deployment/web", "--", "bash", "-ec", script];
    // Another scenario may drain the pod's node.
    let printed = poll(TIMEOUT, || {
        rolled_out(cluster, namespace).unwrap();
        cluster.kubectl(&exec).ok()
    });
    printed.expect("the script succeeds")
}

/// The Deployment without its claim.
fn workload(cluster: &Fixture, claim: &str) -> String {
    let objects = deployment(&cluster.postgres, "{}");
    let (_, workload) = objects.split_once("---").unwrap();
    workload.replace("claimName: data", &format!("claimName: {claim}"))
}

/// A claim `data`, and its BackupSource with these further fields.
fn claim_with_source(fields: &str) -> String {
    OR_EMPTY
        .replace("{target: offsite}", &format!("{{target: nas, {fields}}}"))
        .replace("data-pg-0", "data")
        .replace("10Gi", "64Mi")
}

#[test]
fn claim_is_backed_up_and_restored_without_the_key() {
    let test = "claim_is_backed_up_and_restored_without_the_key";
    let Some(cluster) = Fixture::with_fault(test, "in") else { return };
    let cluster = &cluster;
    let namespace = Namespace::new(cluster, NAME).unwrap();
    let other = Namespace::new(cluster, OTHER).unwrap();
    kubectl(cluster, &format!("label namespace/{NAME} restore=nas"));
    let node = cluster.nodes().unwrap().remove(0);
    cluster.on_node(&node, "install -d -o 65532 /var/nas").unwrap();
    let target = TARGET.replace("NODE", &node);
    cluster.kubectl_with(&["apply", "-n", SYSTEM, "-f", "-"], &target).unwrap();

    // The empty directory could be a share that is not mounted.
    namespace.apply(&format!("{}---{}", claim_with_source(""), workload(cluster, "data"))).unwrap();
    shows(cluster, &format!("pvc/data -n {NAME} -o yaml"), "holdfast.dev/new");
    kubectl(cluster, "annotate backuptarget/nas holdfast.dev/new=true");
    shell(cluster, &namespace, "echo first >/data/note; sync");
    namespace.apply(SCHEDULE).unwrap();
    shows(cluster, "backuplistings", &format!("nas.{NAME}.data"));
    shell(cluster, &namespace, "echo second >/data/note; sync");
    backup(cluster, &format!("create {NAME}/data"));
    let listed = backup(cluster, "list --json");
    let listed = listed.lines().find(|line| line.starts_with('[')).unwrap();
    let listed: Vec<Value> = serde_json::from_str(listed).unwrap();
    assert_eq!(listed.len(), 2, "{listed:?}");
    let first = listed[0]["id"].as_str().unwrap();
    let tenant = super::tenant::kubeconfig(cluster, &namespace);
    wait_for_output(
        cluster,
        &format!("backup list --kubeconfig={}", tenant.path().display()),
        first,
    );
    shell(cluster, &namespace, "echo third >/data/note; sync");

    std::thread::scope(|scope| {
        scope.spawn(|| only_an_administrator_restores_elsewhere(cluster, &other, first));
        restore_in_place_keeps_the_old_data(cluster, &namespace);
    });
    web_page_needs_a_role_for_backups(cluster, &namespace);

    kubectl(cluster, "delete backupschedule/nas backuptarget/nas");
    kubectl(cluster, "delete backuprestores --all");
    cluster
        .kubectl_with(&["delete", "-n", SYSTEM, "--ignore-not-found", "-f", "-"], &target)
        .unwrap();
}

fn only_an_administrator_restores_elsewhere(cluster: &Fixture, other: &Namespace, id: &str) {
    // A tenant who knows the id gets neither the data nor an empty volume.
    let theft = claim_with_source(&format!("backup: '{id}'"));
    other.apply(&format!("{theft}---{}", workload(cluster, "data"))).unwrap();
    shows(cluster, &format!("pvc/data -n {OTHER} -o json"), "does not select namespace");
    // The change of the claim wakes the controller.
    kubectl(cluster, &format!("label -n {OTHER} namespace/{OTHER} pvc/data restore=nas"));
    shows(cluster, &format!("pvc/data -n {OTHER} -o json"), "the target has none");
    kubectl(cluster, &format!("label namespace/{OTHER} restore-"));
    assert_eq!(kubectl(cluster, &format!("get pvc -n {OTHER} -o name")).lines().count(), 1);
    kubectl(cluster, &format!("delete -n {OTHER} deployment/web pvc/data"));

    let restored = backup(cluster, &format!("restore {id} --claim {OTHER}/copy"));
    assert!(restored.contains(&format!("restored from backup {id}")), "{restored}");
    other.apply(&workload(cluster, "copy")).unwrap();
    assert_eq!(shell(cluster, other, "cat /data/note"), "first\n");
}

fn restore_in_place_keeps_the_old_data(cluster: &Fixture, namespace: &Namespace) {
    let refused = backup(cluster, &format!("restore {NAME}/data"));
    assert!(refused.contains("--in-place"), "{refused}");
    let request = IN_PLACE.replace("default/data-pg-0", &format!("{NAME}/data"));
    namespace.apply(&request.replace("offsite", "nas")).unwrap();
    shows(cluster, "backuprestore/undo", "scale its workload to zero");
    shows(cluster, &format!("pvc/data -n {NAME} -o yaml"), "holdfast.dev/restore-in-place");
    assert_eq!(shell(cluster, namespace, "cat /data/note"), "third\n");

    kubectl(cluster, &format!("scale deployment/web -n {NAME} --replicas=0"));
    let done = "--for=jsonpath={.status.phase}=Done";
    kubectl(cluster, &format!("wait backuprestore/undo {done} {KUBECTL_TIMEOUT}"));
    // The manifest still applies, and the request's removal takes nothing with it.
    namespace.apply(&claim_with_source("")).unwrap();
    kubectl(cluster, "delete backuprestore/undo");
    kubectl(cluster, &format!("scale deployment/web -n {NAME} --replicas=1"));
    assert_eq!(shell(cluster, namespace, "cat /data/note"), "second\n");

    let claims = kubectl(cluster, &format!("get pvc -n {NAME} -o jsonpath={{..metadata.name}}"));
    let kept = claims.strip_prefix("data ").unwrap();
    assert!(kept.starts_with("data-before-restore-") && !kept.contains(' '), "{claims}");
    namespace.apply(&workload(cluster, kept)).unwrap();
    shell(cluster, namespace, "grep third /data/note");
}

fn web_page_needs_a_role_for_backups(cluster: &Fixture, namespace: &Namespace) {
    let operator = User::with_role(cluster, namespace, "holdfast-operator");
    let claim = format!("{NAME}/data");
    let shown = operator.get("backups").1;
    let mut listings = shown["listings"].as_array().unwrap().iter();
    assert!(listings.any(|listing| listing["claim"] == claim && listing["count"] == 2), "{shown}");

    let back_up = json!({"action": "backup", "schedule": "nas"});
    let into = format!("{OTHER}/from-the-page");
    let restore = json!({"action": "restore", "target": "nas", "claim": claim, "into": into, "in_place": false});
    for action in [&back_up, &restore] {
        assert!(operator.act(action, 409).to_string().contains("forbidden"));
    }
    User::bind(cluster, namespace, "holdfast-operator", "holdfast-backup-operator");
    let account = format!("--as=system:serviceaccount:{NAME}:holdfast-operator");
    let may = || cluster.kubectl(&["auth", "can-i", "create", "backuprestores", &account]).ok();
    poll(TIMEOUT, may).expect("the role takes effect");
    let request =
        || cluster.get(&["backupschedule/nas"]).unwrap()["metadata"]["annotations"].take();
    let before = request();
    operator.act(&back_up, 200);
    assert_ne!(request(), before);
    operator.act(&restore, 200);
    shows(cluster, "backuprestores", &into);
}
