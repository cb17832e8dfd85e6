//! A user with the role and the quota of examples/tenant.yaml. It gets no pod and no volume.

use super::operator::wait_for_output;
use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::{TIMEOUT, poll};
use serde_json::json;
use tempfile::NamedTempFile;

const NAME: &str = "holdfast-e2e-tenant";
const TENANT: &str = include_str!("../../../../examples/tenant.yaml");
const SNAPSHOT: &str = include_str!("../../../../examples/snapshot.yaml");
const IN_PLACE: &str = include_str!("../../../../examples/backup-restore-in-place.yaml");
const SOURCE: &str = "
apiVersion: holdfast.dev/v1alpha1
kind: BackupSource
metadata: {generateName: source-}
spec: {target: none}
---";
/// The selected node takes the place of a pod.
const MARKED_CLAIM: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: marked
  annotations: {holdfast.dev/restore-for: data, volume.kubernetes.io/selected-node: NODE}
spec: {accessModes: [ReadWriteOnce], storageClassName: holdfast-single, resources: {requests: {storage: 32Mi}}}
";

/// Gives the group `tenants` its role in `namespace`, and returns the kubeconfig of one of its members.
pub fn kubeconfig(cluster: &Fixture, namespace: &Namespace) -> NamedTempFile {
    namespace.apply(TENANT).unwrap();
    let mut config = cluster.kubeconfig_of("anna").unwrap();
    config["users"][0]["user"]["as-groups"] = json!(["tenants"]);
    config["contexts"][0]["context"]["namespace"] = json!(namespace.name);
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, config.to_string()).unwrap();
    file
}

#[test]
fn tenant_is_held_to_its_role_and_quota() {
    let Some(cluster) = Fixture::find("tenant_is_held_to_its_role_and_quota") else { return };
    let namespace = Namespace::new(&cluster, NAME).unwrap();
    let tenant = kubeconfig(&cluster, &namespace);
    let as_tenant = format!("--kubeconfig={}", tenant.path().display());
    let create = |objects: &str| {
        let arguments = [&as_tenant, "create", "-f", "-"];
        cluster.kubectl_with(&arguments, objects).unwrap_or_else(|error| format!("{error:#}"))
    };
    // The role and the quota take effect after a moment.
    let answers = |objects: &str, part: &str| {
        let found = poll(TIMEOUT, || create(objects).contains(part).then_some(()));
        assert!(found.is_some(), "no {part:?} in {}", create(objects));
    };

    let claim = MARKED_CLAIM.replace("NODE", &cluster.nodes().unwrap()[0]);
    answers(&SOURCE.repeat(6), "exceeded quota");
    answers(&claim.replace("32Mi", "101Gi"), "exceeded quota");
    answers(IN_PLACE, "cannot create resource");
    if cluster.get(&["volumesnapshotclass/holdfast"]).is_ok() {
        let snapshot = SNAPSHOT.replace("name: pg-monday", "generateName: snapshot-") + "---\n";
        answers(&snapshot.repeat(11), "exceeded quota");
    }

    answers(&claim, "created");
    let events = || cluster.kubectl(&["get", "events", "-n", NAME]).unwrap();
    let refused = poll(TIMEOUT, || events().contains("restore-for is only for").then_some(()));
    assert!(refused.is_some(), "{}", events());
    wait_for_output(&cluster, &format!("why marked {as_tenant}"), "restore-for is only for");
}
