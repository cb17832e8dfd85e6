//! Services that people run beside PostgreSQL, as StatefulSets with a volume for each pod.

use crate::bed::{Bed, Namespace};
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

/// One MariaDB server, which is told to be sick by a file `/tmp/sick`.
///
/// # Errors
/// kubectl's; a pod that does not become ready.
pub fn mariadb<'a>(bed: &'a Bed, namespace: &'a Namespace) -> Result<StatefulSet<'a>> {
    StatefulSet::start(bed, namespace, "mariadb", &objects("mariadb", 1, 30, MARIADB), 1)
}

const CONSUL: &str = r#"        image: localhost/consul:lab
        command: [bash, -uc]
        args:
        - own=CONSUL_${HOSTNAME#*-}_SERVICE_HOST; exec consul agent -server -bootstrap-expect=3 -data-dir=/data/consul
          -advertise=${!own} -client=0.0.0.0 -disable-host-node-id -retry-interval=1s
          -hcl='performance { raft_multiplier = 1 } autopilot { cleanup_dead_servers = false } disable_update_check = true'
          -retry-join=$CONSUL_0_SERVICE_HOST -retry-join=$CONSUL_1_SERVICE_HOST -retry-join=$CONSUL_2_SERVICE_HOST
        readinessProbe: {httpGet: {port: 8500, path: /v1/operator/raft/configuration}, periodSeconds: 1, timeoutSeconds: 10}"#;

/// An address for one Consul server that outlives its pod. At a new one the others shut it out for up to a minute and strike
/// it from their voters (findings/consul-new-address.sh): the next loss would try Consul, not its volumes.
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

/// Three Consul servers, and the value `yes` for the key `kept`.
///
/// # Errors
/// kubectl's; pods that do not become ready.
pub fn consul<'a>(bed: &'a Bed, namespace: &'a Namespace) -> Result<StatefulSet<'a>> {
    let addresses: String = (0..3).map(consul_address).collect();
    let objects = addresses + &objects("consul", 3, 10, CONSUL);
    let consul = StatefulSet::start(bed, namespace, "consul", &objects, 3)?;
    // Servers that are all new may elect another leader at once.
    consul.answer(0, &["consul", "kv", "put", "kept", "yes"])?;
    Ok(consul)
}

/// Waits until each of the three servers is ready and answers with the value, which it does only with a leader.
///
/// # Errors
/// If one of them does not, with what it said last.
pub fn consul_has_kept(consul: &StatefulSet<'_>) -> Result<()> {
    for ordinal in 0..3 {
        consul.ready(ordinal)?;
        // A new leader knows no key until it has replayed its log (findings/consul-read-before-replay.sh). A lost one stays lost.
        let value = consul.answer(ordinal, &["consul", "kv", "get", "kept"])?;
        ensure!(value == "yes", "consul-{ordinal} has {value:?}");
    }
    Ok(())
}
