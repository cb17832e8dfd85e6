//! A node stays up while its devices fail or all of its daemons exit. Workloads must recover
//! without intervention.

use kubernetes::fixture::{Fixture, Namespace, SYSTEM};
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::{TIMEOUT, ledger::Ledger, poll};
use serde_json::Value;

/// Returns a writer on a raw block volume, which prefers to run on `node`.
fn raw(image: &str, node: &str) -> String {
    format!(
        r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: raw}}
spec:
  storageClassName: holdfast-replicated
  volumeMode: Block
  accessModes: [ReadWriteOnce]
  resources: {{requests: {{storage: 64Mi}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: raw}}
spec:
  selector: {{matchLabels: {{app: raw}}}}
  template:
    metadata: {{labels: {{app: raw}}}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity: {{nodeAffinity: {{preferredDuringSchedulingIgnoredDuringExecution: [{{weight: 100, preference:
        {{matchExpressions: [{{key: kubernetes.io/hostname, operator: In, values: [{node}]}}]}}}}]}}}}
      containers:
      - name: main
        image: {image}
        imagePullPolicy: IfNotPresent
        command: [bash, -c, "exec 3<>/volume; while sleep 1; do date | dd of=/volume conv=notrunc,fsync 2>&1; done"]
        volumeDevices: [{{name: data, devicePath: /volume}}]
      volumes: [{{name: data, persistentVolumeClaim: {{claimName: raw}}}}]
"#
    )
}

/// Returns the pods with a label that are ready and not being deleted.
fn ready(cluster: &Fixture, namespace: &str, label: &str) -> Vec<Value> {
    let all = cluster.get(&["pods", "-n", namespace, "-l", label]).unwrap();
    let ready = |pod: &&Value| {
        let conditions = pod["status"]["conditions"].as_array().cloned().unwrap_or_default();
        pod["metadata"]["deletionTimestamp"].is_null()
            && conditions.iter().any(|c| c["type"] == "Ready" && c["status"] == "True")
    };
    all["items"].as_array().unwrap().iter().filter(ready).cloned().collect()
}

/// Reasons of the Events about an object.
fn event_reasons(cluster: &Fixture, namespace: &str, name: &str) -> Vec<String> {
    let which = format!("involvedObject.name={name}");
    let events = cluster.get(&["events", "-n", namespace, "--field-selector", &which]).unwrap();
    let reason = |event: &Value| event["reason"].as_str().unwrap_or_default().to_owned();
    events["items"].as_array().unwrap().iter().map(reason).collect()
}

#[test]
#[ignore = "only in `make prove`"]
fn pods_whose_devices_failed_are_recreated() {
    let test = "pods_whose_devices_failed_are_recreated";
    let Some(cluster) = Fixture::with_fault(test, "in") else { return };
    cluster.wait_healthy(TIMEOUT).unwrap();
    let namespace = Namespace::new(&cluster, "holdfast-e2e-devices").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    postgres.sql(0, "create table kept as select generate_series(1, 1000) as n").unwrap();
    let node = postgres.node(0).unwrap();
    namespace.apply(&raw(&cluster.postgres, &node)).unwrap();
    let writers = || ready(&cluster, &namespace.name, "app=raw");
    let writer = poll(TIMEOUT, || writers().pop()).expect("the writer runs");
    let before = postgres.pod(0).unwrap();

    // This kills every process that has the devices' file descriptors.
    cluster.on_node(&node, "kill -KILL $(pidof fd-store) $(pidof replicator)").unwrap();
    let another = || {
        let now = postgres.pod(0).ok()?;
        (now["metadata"]["uid"] != before["metadata"]["uid"]).then_some(())
    };
    poll(TIMEOUT, another).expect("the database's pod is recreated");
    postgres.ready(0).unwrap();
    assert_eq!(postgres.sql(0, "select count(*) from kept").unwrap(), "1000");
    if writer["spec"]["nodeName"] == node.as_str() {
        let another = || {
            writers().into_iter().find(|pod| pod["metadata"]["uid"] != writer["metadata"]["uid"])
        };
        poll(TIMEOUT, another).expect("the pod with the raw volume is recreated");
    }
    let reasons = event_reasons(&cluster, &namespace.name, "data-pg-0");
    assert!(reasons.iter().any(|reason| reason == "Recreated"), "{reasons:?}");
    cluster.wait_healthy(TIMEOUT).unwrap();
}

#[test]
#[ignore = "only in `make prove`"]
fn both_storage_pods_of_a_node_may_be_deleted_at_once() {
    let Some(cluster) = Fixture::find("both_storage_pods_of_a_node_may_be_deleted_at_once") else {
        return;
    };
    cluster.wait_healthy(TIMEOUT).unwrap();
    let namespace = Namespace::new(&cluster, "holdfast-e2e-both").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    let node = postgres.node(0).unwrap();
    let nodes = cluster.nodes().unwrap();
    let elsewhere = nodes.iter().find(|other| **other != node).unwrap();
    let ledger = Ledger::start(&cluster, &namespace, elsewhere).unwrap();
    let on = format!("spec.nodeName={node}");
    let begun = kubernetes::fixture::now();
    let label = "app.kubernetes.io/component in (node,devices)";
    cluster
        .kubectl(&["delete", "pod", "-n", SYSTEM, "-l", label, "--field-selector", &on])
        .unwrap();
    let first = ledger.after(kubernetes::fixture::now(), TIMEOUT).unwrap();
    println!("first row {:.1} s after the deletion began", first - begun);
    ledger.audit().unwrap();
    cluster.wait_healthy(TIMEOUT).unwrap();
}
