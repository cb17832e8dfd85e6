//! Claims and namespaces that are not the usual ones.

use super::support::{
    Claim, HOLDFAST, IDLE, SINGLE, application, assert_no_trace, class_of, try_move,
};
use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::{TIMEOUT, poll};
use serde_json::{Value, json};

#[test]
#[ignore = "only in `make prove`"]
fn a_namespace_with_a_block_claim_and_an_exclusive_one_moves_within_a_tight_quota() {
    let name = "a_namespace_with_a_block_claim_and_an_exclusive_one_moves_within_a_tight_quota";
    let Some(cluster) = Fixture::find(name) else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-kinds").unwrap();
    let block = Claim { is_block: true, ..Claim::SMALL };
    let last_write = ["true", "echo last | dd of=/data bs=1M seek=63 conv=fsync"];
    let block = application(&cluster, &namespace, "block", block, last_write);
    let exclusive = Claim { access_mode: "ReadWriteOncePod", ..Claim::SMALL };
    let exclusive =
        application(&cluster, &namespace, "alone", exclusive, ["true", "echo last >/data/file"]);
    let old_volume = exclusive.volume(0).unwrap();

    set_pod_security(&cluster, &namespace, "restricted");
    let refusal = try_move(&cluster, &namespace, &format!("--to {SINGLE}")).unwrap_err();
    assert!(refusal.contains("enforce=baseline") && refusal.contains("2 of 2 claims"), "{refusal}");
    set_pod_security(&cluster, &namespace, "baseline");
    set_tight_quota(&cluster, &namespace, "191Mi");
    let refusal = try_move(&cluster, &namespace, &format!("--to {SINGLE}")).unwrap_err();
    assert!(refusal.contains("raise the quota"), "{refusal}");
    assert_no_trace(&cluster);

    set_tight_quota(&cluster, &namespace, "192Mi");
    try_move(&cluster, &namespace, &format!("--from {HOLDFAST} --to {SINGLE}")).unwrap();
    assert_eq!(block.exec(0, &["sh", "-c", "tail -c 1048576 /data | head -1"]).unwrap(), "last");
    assert_eq!(exclusive.exec(0, &["cat", "/data/file"]).unwrap(), "last");
    for claim in ["data-block-0", "data-alone-0"] {
        assert_eq!(class_of(&cluster, &namespace, claim), SINGLE);
    }
    cluster.administer(&["volume", "get", &old_volume]).unwrap();
    try_move(&cluster, &namespace, "--finish").unwrap();
    poll(TIMEOUT, || cluster.administer(&["volume", "get", &old_volume]).err()).unwrap();
    assert_no_trace(&cluster);
}

#[test]
#[ignore = "only in `make prove`"]
fn a_target_that_is_too_small_changes_nothing() {
    let Some(cluster) = Fixture::find("a_target_that_is_too_small_changes_nothing") else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-small").unwrap();
    let claim = Claim { size: "256Mi", ..Claim::SMALL };
    let exclusive = Claim { access_mode: "ReadWriteOncePod", ..claim };
    // The second claim cannot be measured in advance, so its move begins, and is cancelled.
    for (name, claim, message) in
        [("measured", claim, "--size 1Gi"), ("alone", exclusive, "No space left")]
    {
        let set = application(&cluster, &namespace, name, claim, IDLE);
        let checksum =
            set.exec(0, &["sh", "-c", "head -c 100M /dev/urandom | tee /data/file | cksum"]);
        let arguments = format!("data-{name}-0 --to {SINGLE} --size 64Mi");
        let refusal = try_move(&cluster, &namespace, &arguments).unwrap_err();
        assert!(refusal.contains(message), "{refusal}");
        assert_eq!(class_of(&cluster, &namespace, &format!("data-{name}-0")), HOLDFAST);
        assert_eq!(set.exec(0, &["sh", "-c", "cksum </data/file"]).unwrap(), checksum.unwrap());
    }
    assert_no_trace(&cluster);
}

#[test]
#[ignore = "only in `make prove`"]
fn undo_is_refused_while_the_old_claim_could_not_be_created() {
    let name = "undo_is_refused_while_the_old_claim_could_not_be_created";
    let Some(cluster) = Fixture::find(name) else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-undo").unwrap();
    let set = application(&cluster, &namespace, "app", Claim::SMALL, IDLE);
    try_move(&cluster, &namespace, &format!("--to {SINGLE}")).unwrap();
    let pod = set.ready(0).unwrap();

    let old_claims = format!("{HOLDFAST}.storageclass.storage.k8s.io/persistentvolumeclaims");
    set_quota(&cluster, &namespace, &json!({old_claims: "0"}));
    let refusal = try_move(&cluster, &namespace, "--undo").unwrap_err();
    assert!(refusal.contains("would refuse to create claim"), "{refusal}");
    assert_eq!(set.ready(0).unwrap()["metadata"]["uid"], pod["metadata"]["uid"]);
    assert_eq!(class_of(&cluster, &namespace, "data-app-0"), SINGLE);
    // This is accepted only if the move is still at the step `Moved`.
    try_move(&cluster, &namespace, "--finish").unwrap();
    assert_no_trace(&cluster);
}

fn set_pod_security(cluster: &Fixture, namespace: &Namespace, level: &str) {
    let label = format!("pod-security.kubernetes.io/enforce={level}");
    cluster.kubectl(&["label", "--overwrite", "namespace", &namespace.name, &label]).unwrap();
}

/// Allows one more claim and one more pod than the two applications have.
fn set_tight_quota(cluster: &Fixture, namespace: &Namespace, storage: &str) {
    let hard = json!({"requests.storage": storage, "persistentvolumeclaims": "3", "pods": "3"});
    set_quota(cluster, namespace, &hard);
}

/// Returns when the quota is in effect.
fn set_quota(cluster: &Fixture, namespace: &Namespace, hard: &Value) {
    let quota = format!(
        "apiVersion: v1\nkind: ResourceQuota\nmetadata: {{name: tight}}\nspec: {{hard: {hard}}}"
    );
    namespace.apply(&quota).unwrap();
    let in_effect = poll(TIMEOUT, || {
        let quota = cluster.get(&["resourcequota", "tight", "-n", &namespace.name]).ok()?;
        (quota["status"]["hard"] == *hard).then_some(())
    });
    in_effect.unwrap();
}
