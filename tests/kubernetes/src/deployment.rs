//! A Deployment `web` with a volume. Its pod appends a line to `/data/log` at each start, and
//! becomes ready once that line is durable.

use crate::KUBECTL_TIMEOUT;
use crate::fixture::{Fixture, Namespace};
use anyhow::Result;
use serde_json::Value;

/// Returns a Deployment like that of most charts: a claim, the default strategy, and preferred pod
/// anti-affinity.
#[must_use]
pub fn deployment(image: &str, selector: &str) -> String {
    format!(
        r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: data}}
spec:
  storageClassName: holdfast-replicated
  accessModes: [ReadWriteOnce]
  resources: {{requests: {{storage: 64Mi}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: web}}
spec:
  replicas: 1
  selector: {{matchLabels: {{app: web}}}}
  template:
    metadata: {{labels: {{app: web}}}}
    spec:
      terminationGracePeriodSeconds: 1
      nodeSelector: {selector}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm: {{topologyKey: kubernetes.io/hostname, labelSelector: {{matchLabels: {{app: web}}}}}}
      topologySpreadConstraints:
      - {{maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {{matchLabels: {{app: web}}}}}}
      containers:
      - name: main
        image: {image}
        imagePullPolicy: IfNotPresent
        command: [bash, -c, "echo start >> /data/log && sync -f /data && touch /tmp/ready && exec sleep infinity"]
        startupProbe: {{exec: {{command: [test, -e, /tmp/ready]}}, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 600}}
        volumeMounts: [{{name: data, mountPath: /data}}]
      volumes: [{{name: data, persistentVolumeClaim: {{claimName: data}}}}]
"#
    )
}

/// Waits until the rollout is complete.
///
/// # Errors
/// If kubectl fails or times out.
pub fn rolled_out(cluster: &Fixture, namespace: &Namespace) -> Result<()> {
    let status = ["rollout", "status", "deployment/web", "-n", &namespace.name, KUBECTL_TIMEOUT];
    cluster.kubectl(&status).map(drop)
}

/// Returns the pods that are not being deleted, oldest first.
///
/// # Errors
/// If kubectl fails.
pub fn pods(cluster: &Fixture, namespace: &Namespace) -> Result<Vec<Value>> {
    let sort = "--sort-by=.metadata.creationTimestamp";
    let all = cluster.get(&["pods", "-n", &namespace.name, "-l", "app=web", sort])?;
    let stays = |pod: &&Value| pod["metadata"]["deletionTimestamp"].is_null();
    Ok(all["items"].as_array().into_iter().flatten().filter(stays).cloned().collect())
}
