//! An encrypted volume, with the class that docs/security.md shows.

use kubernetes::bed::{Bed, Namespace};
use kubernetes::deployment::{deployment, rolled_out};
use kubernetes::poll;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(120);
const NAME: &str = "holdfast-e2e-encrypted";

fn class() -> String {
    let mut blocks = include_str!("../../../../docs/security.md").split("```");
    let class = blocks.find(|block| block.contains("kind: StorageClass")).unwrap();
    class.trim_start_matches("yaml").replace("holdfast-encrypted", NAME)
}

fn secret(entries: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Secret\nmetadata: {{name: volume-key}}\nstringData: {{{entries}}}"
    )
}

#[test]
fn a_secret_opens_an_encrypted_volume_and_can_be_changed() {
    let Some(bed) = Bed::find("a_secret_opens_an_encrypted_volume_and_can_be_changed") else {
        return;
    };
    let namespace = Namespace::new(&bed, NAME).unwrap();
    let kubectl = |words: &str| {
        bed.kubectl(&Vec::from_iter(["-n", NAME].into_iter().chain(words.split(' '))))
    };
    let web = deployment(&bed.postgres, "{}").replace("holdfast-replicated", NAME);
    namespace
        .apply(&[class(), secret("passphrase: the first passphrase"), web].join("\n---\n"))
        .unwrap();
    rolled_out(&bed, &namespace).unwrap();
    let (id, node) = (bed.volume(NAME, "data").unwrap(), bed.nodes().unwrap().remove(0));
    let until = |field: &str, wanted: serde_json::Value| {
        let look =
            || bed.holdfast(&node, &["volume", "get", &id]).ok().filter(|it| it[field] == wanted);
        poll(PATIENCE, look).unwrap_or_else(|| panic!("{field} does not become {wanted}"));
    };

    kubectl("scale deployment/web --replicas=0").unwrap();
    until("state", "detached".into());
    namespace.apply(&secret("passphrase: the second passphrase")).unwrap();
    kubectl("scale deployment/web --replicas=1").unwrap();
    let told = poll(PATIENCE, || {
        kubectl("get events").ok().filter(|it| it.contains("passphrase is wrong"))
    });
    assert!(!told.expect("the pod is told why it waits").contains("second passphrase"));

    namespace
        .apply(&secret(
            "passphrase: the second passphrase, previousPassphrase: the first passphrase",
        ))
        .unwrap();
    rolled_out(&bed, &namespace).unwrap();
    until("key_generation", 2.into());
    let log = kubectl("exec deployment/web -- cat /data/log").unwrap();
    assert!(log.starts_with("start\nstart\n"), "{log}");
    bed.kubectl(&["delete", "storageclass", NAME]).unwrap();
}
