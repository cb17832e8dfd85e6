//! `allowedTopologies`, with the StorageClass in `examples/storageclass-topology.yaml`.

use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::{TIMEOUT, poll};

const NAME: &str = "holdfast-e2e-topology";

#[test]
fn allowed_topologies_restrict_replicas_and_pods() {
    let Some(cluster) = Fixture::find("allowed_topologies_restrict_replicas_and_pods") else {
        return;
    };
    let namespace = Namespace::new(&cluster, NAME).unwrap();
    let nodes = cluster.nodes().unwrap();
    let example = include_str!("../../../../examples/storageclass-topology.yaml");
    // csi-provisioner sends the same request for the last two.
    for allowed in [&nodes[1..], &nodes[..], &[]] {
        let name = format!("{NAME}-{}", allowed.len());
        let class =
            if allowed.is_empty() { example.split_once("allowedTop").unwrap().0 } else { example };
        let class =
            class.replace("holdfast-topology", &name).replace("node-a, node-b", &allowed.join(","));
        let objects = format!(
            "{class}---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec: {{storageClassName: {name}, accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 16Mi}}}}}}"
        );
        namespace.apply(&objects).unwrap();
        let id = poll(TIMEOUT, || cluster.volume(NAME, &name).ok()).unwrap();
        let volume = cluster.holdfast(&nodes[0], &["volume", "get", &id]).unwrap();
        let object = cluster.get(&["pv", volume["name"].as_str().unwrap()]).unwrap();
        for node in &nodes {
            let names =
                |value: &serde_json::Value| value.to_string().contains(&format!("{node:?}"));
            assert_eq!(names(&object["spec"]["nodeAffinity"]), allowed.contains(node), "{object}");
            assert_eq!(names(&volume["allowed"]), allowed.contains(node), "{volume}");
            assert!(allowed.is_empty() || allowed.contains(node) || !names(&volume["replicas"]));
        }
        cluster.kubectl(&["delete", "storageclass", &name]).unwrap();
    }
}
