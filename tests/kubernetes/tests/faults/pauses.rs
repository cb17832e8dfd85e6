//! Pods that are not moved keep their volumes while their node is down.

use super::support::{event, why_says};
use kubernetes::fixture::{FaultGuard, Fixture, Namespace};
use kubernetes::stateful_set::StatefulSet;
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT};
use serde_json::{Value, json};

const REPLICATED: &str = "holdfast-replicated";
const DELAYED: &str = "holdfast-e2e-delayed";

/// Creates a claim of each class, and returns the spec of a pod that keeps writing to all of them.
/// The pod exits at the first I/O error.
fn writer(cluster: &Fixture, namespace: &Namespace, name: &str, classes: &[&str]) -> Value {
    let mut volumes = Vec::new();
    let mut mounts = Vec::new();
    for (index, class) in classes.iter().enumerate() {
        let name = format!("{name}-data{index}");
        let claim = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": name },
            "spec": { "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "64Mi" } } },
        });
        namespace.apply(&claim.to_string()).unwrap();
        volumes.push(json!({ "name": name, "persistentVolumeClaim": { "claimName": name } }));
        mounts.push(json!({ "name": name, "mountPath": format!("/data{index}") }));
    }
    let command = [
        "bash",
        "-ec",
        "while sleep 1; do for d in /data*; do date >>$d/log; sync $d/log; done; done",
    ];
    let container = json!({ "name": "main", "image": cluster.postgres, "command": command, "volumeMounts": mounts });
    json!({ "terminationGracePeriodSeconds": 1, "containers": [container], "volumes": volumes })
}

fn stateful_set(name: &str, annotations: &Value, spec: &Value) -> String {
    let labels = json!({ "app": name });
    let template =
        json!({ "metadata": { "labels": labels, "annotations": annotations }, "spec": spec });
    let spec = json!({ "selector": { "matchLabels": labels }, "template": template });
    json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": { "name": name }, "spec": spec }).to_string()
}

fn bare_pod(cluster: &Fixture, namespace: &Namespace, name: &str) {
    let spec = writer(cluster, namespace, name, &[REPLICATED]);
    let pod =
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec });
    namespace.apply(&pod.to_string()).unwrap();
    let wait =
        ["wait", "pod", name, "--for=condition=Ready", "-n", &namespace.name, KUBECTL_TIMEOUT];
    cluster.kubectl(&wait).unwrap();
}

#[test]
#[ignore = "only in `make prove`"]
fn only_pods_that_move_lose_their_volumes() {
    let Some(cluster) = Fixture::with_fault("only_pods_that_move_lose_their_volumes", "in") else {
        return;
    };
    cluster.wait_healthy(TIMEOUT).unwrap();
    let namespace = Namespace::new(&cluster, "holdfast-e2e-pauses").unwrap();
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": { "name": DELAYED },
        "provisioner": "csi.holdfast.dev", "parameters": { "failover_delay_seconds": "3600" },
    });
    namespace.apply(&class.to_string()).unwrap();
    let nodes = cluster.nodes().unwrap();
    let node = &nodes[0];
    let mut cordons = cluster.cordons();
    nodes[1..].iter().for_each(|other| cordons.add(other).unwrap());
    let start = |name, annotations: Value, classes: &[&str]| {
        let objects =
            stateful_set(name, &annotations, &writer(&cluster, &namespace, name, classes));
        StatefulSet::start(&cluster, &namespace, name, &objects, 1).unwrap()
    };
    start("disabled", json!({ "holdfast.dev/failover": "disabled" }), &[REPLICATED]);
    start("cache", json!({}), &[REPLICATED, "holdfast-single"]);
    start("delayed", json!({}), &[DELAYED]);
    let moving = start("moving", json!({ "holdfast.dev/failover-delay-seconds": "2" }), &[DELAYED]);
    bare_pod(&cluster, &namespace, "bare");
    bare_pod(&cluster, &namespace, "displaced");
    drop(cordons);
    cluster.kubectl(&["delete", "storageclass", DELAYED]).unwrap();
    event(
        &cluster,
        &namespace,
        "cache-0",
        "FailoverMisconfigured",
        "claim cache-data1 has only one replica",
    );
    why_says(&cluster, "pod/cache-0", "cache-data1 has only one replica");

    let staying = [
        ("disabled-0", "set to disabled"),
        ("cache-0", "claim cache-data1"),
        ("delayed-0", "3600 s"),
        ("bare", "no controller"),
    ];
    let container = |(pod, _): (&str, &str)| {
        cluster
            .kubectl(&[
                "exec",
                "-n",
                &namespace.name,
                pod,
                "--",
                "sh",
                "-ec",
                "date >/data0/x; sync /data0/x",
            ])
            .unwrap();
        let pod = cluster.get(&["pod", pod, "-n", &namespace.name]).unwrap();
        pod["status"]["containerStatuses"][0]["containerID"].clone()
    };
    let before = staying.map(container);
    let uid = moving.pod(0).unwrap()["metadata"]["uid"].clone();
    let guard = FaultGuard(&cluster, node.clone(), "heal");
    cluster.fault("cut", node).unwrap();
    moving.replaced(0, &uid).unwrap();
    for (pod, reason) in staying {
        event(&cluster, &namespace, pod, "FailoverBlocked", reason);
    }
    let taken = cluster.volume(&namespace.name, "displaced-data0").unwrap();
    cluster.administer(&["volume", "detach", &taken, "--force"]).unwrap();
    drop(guard);

    // The taint goes, although a pod with a dead mount remains.
    cluster.wait_healthy(TIMEOUT).unwrap();
    why_says(&cluster, &format!("node/{node}"), "/displaced has a dead mount");
    assert_eq!(staying.map(container), before);
}
