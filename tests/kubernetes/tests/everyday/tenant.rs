//! A user with the role and the quota of examples/tenant.yaml. It gets no pod and no volume.

use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::{TIMEOUT, poll};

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

#[test]
fn tenant_is_held_to_its_role_and_quota() {
    let Some(cluster) = Fixture::find("tenant_is_held_to_its_role_and_quota") else { return };
    let namespace = Namespace::new(&cluster, NAME).unwrap();
    namespace.apply(TENANT).unwrap();
    let create = |objects: &str| {
        let arguments = ["--as=anna", "--as-group=tenants", "create", "-n", NAME, "-f", "-"];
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
}
