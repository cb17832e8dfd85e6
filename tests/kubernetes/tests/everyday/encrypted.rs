//! An encrypted volume, with the StorageClass in `examples/storageclass-encrypted.yaml`.

use kubernetes::deployment::{deployment, rolled_out};
use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::{TIMEOUT, poll};

const NAME: &str = "holdfast-e2e-encrypted";

fn class() -> String {
    include_str!("../../../../examples/storageclass-encrypted.yaml")
        .replace("holdfast-encrypted", NAME)
}

fn secret(entries: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Secret\nmetadata: {{name: volume-key}}\nstringData: {{{entries}}}"
    )
}

#[test]
fn secret_unlocks_encrypted_volume_and_can_be_rotated() {
    let Some(cluster) = Fixture::find("secret_unlocks_encrypted_volume_and_can_be_rotated") else {
        return;
    };
    let namespace = Namespace::new(&cluster, NAME).unwrap();
    let kubectl = |args: &str| {
        cluster.kubectl(&Vec::from_iter(["-n", NAME].into_iter().chain(args.split(' '))))
    };
    let web = deployment(&cluster.postgres, "{}").replace("holdfast-replicated", NAME);
    namespace
        .apply(&[class(), secret("passphrase: the first passphrase"), web].join("\n---\n"))
        .unwrap();
    rolled_out(&cluster, &namespace).unwrap();
    let id = cluster.volume(NAME, "data").unwrap();
    let node = cluster.nodes().unwrap().remove(0);
    let until = |field: &str, expected: serde_json::Value| {
        let check = || {
            cluster
                .holdfast(&node, &["volume", "get", &id])
                .ok()
                .filter(|volume| volume[field] == expected)
        };
        poll(TIMEOUT, check).unwrap_or_else(|| panic!("{field} does not become {expected}"));
    };

    kubectl("scale deployment/web --replicas=0").unwrap();
    until("state", "detached".into());
    namespace.apply(&secret("passphrase: the second passphrase")).unwrap();
    kubectl("scale deployment/web --replicas=1").unwrap();
    let events = poll(TIMEOUT, || {
        kubectl("get events").ok().filter(|events| events.contains("passphrase is wrong"))
    });
    assert!(!events.expect("an Event explains why the pod waits").contains("second passphrase"));

    namespace
        .apply(&secret(
            "passphrase: the second passphrase, previousPassphrase: the first passphrase",
        ))
        .unwrap();
    rolled_out(&cluster, &namespace).unwrap();
    until("key_generation", 2.into());
    let log = kubectl("exec deployment/web -- cat /data/log").unwrap();
    assert!(log.starts_with("start\nstart\n"), "{log}");
    cluster.kubectl(&["delete", "storageclass", NAME]).unwrap();
}
