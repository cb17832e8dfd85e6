//! Services that people run beside PostgreSQL, as StatefulSets with a volume for each pod.

use crate::bed::{Bed, Namespace};
use crate::poll;
use crate::stateful_set::StatefulSet;
use anyhow::{Context as _, Result};
use std::time::Duration;

/// How long a service may take to answer again.
const PATIENCE: Duration = Duration::from_secs(120);

/// A StatefulSet `name` with `replicas` pods that run `container`, and its Service.
fn objects(name: &str, replicas: u32, grace: u32, container: &str) -> String {
    format!(
        r#"
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{clusterIP: None, publishNotReadyAddresses: true, selector: {{app: {name}}}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{name: {name}}}
spec:
  serviceName: {name}
  replicas: {replicas}
  podManagementPolicy: Parallel
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}}}
    spec:
      terminationGracePeriodSeconds: {grace}
      securityContext: {{runAsUser: 999, runAsGroup: 999, fsGroup: 999}}
      containers:
      - name: main
        imagePullPolicy: IfNotPresent
        volumeMounts: [{{name: data, mountPath: /data}}]
{container}
  volumeClaimTemplates:
  - metadata: {{name: data}}
    spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}, storageClassName: holdfast-replicated}}
"#
    )
}

const MARIADB: &str = r#"        image: localhost/mariadb:lab
        readinessProbe: {tcpSocket: {port: 3306}, periodSeconds: 1, timeoutSeconds: 10}
        livenessProbe: {exec: {command: [test, "!", -e, /tmp/sick]}, periodSeconds: 3, timeoutSeconds: 10, failureThreshold: 2}"#;

/// One MariaDB server, which is told to be sick by a file `/tmp/sick`.
///
/// # Errors
/// kubectl's; a pod that does not become ready.
pub fn mariadb<'a>(bed: &'a Bed, namespace: &'a Namespace) -> Result<StatefulSet<'a>> {
    StatefulSet::start(bed, namespace, "mariadb", &objects("mariadb", 1, 30, MARIADB), 1)
}

const CONSUL: &str = r#"        image: localhost/consul:lab
        command: [bash, -c]
        args:
        - exec consul agent -server -bootstrap-expect=3 -data-dir=/data/consul -bind=$(IP) -client=0.0.0.0 -disable-host-node-id
          -hcl='performance { raft_multiplier = 1 }' -retry-interval=1s -retry-join=consul-0.consul -retry-join=consul-1.consul -retry-join=consul-2.consul
        env: [{name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
        readinessProbe: {httpGet: {port: 8500, path: /v1/operator/raft/configuration}, periodSeconds: 1, timeoutSeconds: 10}"#;

/// Three Consul servers, and the value `yes` for the key `kept`.
///
/// # Errors
/// kubectl's; pods that do not become ready.
pub fn consul<'a>(bed: &'a Bed, namespace: &'a Namespace) -> Result<StatefulSet<'a>> {
    let consul =
        StatefulSet::start(bed, namespace, "consul", &objects("consul", 3, 10, CONSUL), 3)?;
    // Servers that are all new may elect another leader at once.
    let put = || consul.exec(0, &["consul", "kv", "put", "kept", "yes"]).ok();
    poll(PATIENCE, put).context("nobody takes a value")?;
    Ok(consul)
}

/// Waits until each of the three servers is ready and has the value.
///
/// # Errors
/// If one of them has not.
pub fn consul_has_kept(consul: &StatefulSet<'_>) -> Result<()> {
    for ordinal in 0..3 {
        consul.ready(ordinal)?;
        let get = || consul.exec(ordinal, &["consul", "kv", "get", "kept"]).ok();
        let value = poll(PATIENCE, get).context("the value is gone")?;
        anyhow::ensure!(value == "yes", "consul-{ordinal} says {value:?}");
    }
    Ok(())
}
