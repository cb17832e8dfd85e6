//! Other stateful workloads (MariaDB, Consul), as StatefulSets with one volume per pod.

use crate::fixture::{Fixture, Namespace};
use crate::stateful_set::StatefulSet;
use anyhow::{Result, ensure};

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

/// Starts one MariaDB server. Its liveness probe fails once the file `/tmp/sick` exists.
///
/// # Errors
/// As [`StatefulSet::start`].
pub fn mariadb<'a>(cluster: &'a Fixture, namespace: &'a Namespace) -> Result<StatefulSet<'a>> {
    StatefulSet::start(cluster, namespace, "mariadb", &objects("mariadb", 1, 30, MARIADB), 1)
}

const CONSUL: &str = r#"        image: localhost/consul:lab
        command: [bash, -uc]
        args:
        - own=CONSUL_${HOSTNAME#*-}_SERVICE_HOST; exec consul agent -server -bootstrap-expect=3 -data-dir=/data/consul
          -advertise=${!own} -client=0.0.0.0 -disable-host-node-id -retry-interval=1s
          -hcl='performance { raft_multiplier = 1 } autopilot { cleanup_dead_servers = false } disable_update_check = true'
          -retry-join=$CONSUL_0_SERVICE_HOST -retry-join=$CONSUL_1_SERVICE_HOST -retry-join=$CONSUL_2_SERVICE_HOST
        readinessProbe: {httpGet: {port: 8500, path: /v1/operator/raft/configuration}, periodSeconds: 1, timeoutSeconds: 10}"#;

/// Returns a Service that gives one Consul server a stable address. If a server's address changes,
/// the others exclude it for up to a minute and remove it as a voter
/// (findings/consul-new-address.sh). The next failure would then test Consul instead of its
/// volumes.
fn consul_address(ordinal: u32) -> String {
    format!(
        r#"
apiVersion: v1
kind: Service
metadata: {{name: consul-{ordinal}}}
spec:
  publishNotReadyAddresses: true
  selector: {{statefulset.kubernetes.io/pod-name: consul-{ordinal}}}
  ports: [{{name: raft, port: 8300}}, {{name: gossip, port: 8301}}, {{name: probes, port: 8301, protocol: UDP}}]
---"#
    )
}

/// Starts three Consul servers, and stores the value `yes` under the key `kept`.
///
/// # Errors
/// As [`StatefulSet::start`].
pub fn consul<'a>(cluster: &'a Fixture, namespace: &'a Namespace) -> Result<StatefulSet<'a>> {
    let addresses: String = (0..3).map(consul_address).collect();
    let objects = addresses + &objects("consul", 3, 10, CONSUL);
    let consul = StatefulSet::start(cluster, namespace, "consul", &objects, 3)?;
    // Newly started servers may hold another election right away, so retry.
    consul.exec_with_retries(0, &["consul", "kv", "put", "kept", "yes"])?;
    Ok(consul)
}

/// Waits until each of the three servers is ready and returns the value, which requires a leader.
///
/// # Errors
/// If a server does not, with its last output.
pub fn consul_has_value(consul: &StatefulSet<'_>) -> Result<()> {
    for ordinal in 0..3 {
        consul.ready(ordinal)?;
        // A new leader has no keys until it has replayed its log
        // (findings/consul-read-before-replay.sh), so retry. A key that was really lost stays
        // missing.
        let value = consul.exec_with_retries(ordinal, &["consul", "kv", "get", "kept"])?;
        ensure!(value == "yes", "consul-{ordinal} has {value:?}");
    }
    Ok(())
}
