//! A Deployment `web` with a volume, which writes a line into `/data/log` at each start, and is ready once that is durable.

use crate::bed::{Bed, Namespace};
use anyhow::Result;
use serde_json::Value;

/// A Deployment as most charts make it: a claim, the default strategy, and pods that had better be apart.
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
        startupProbe: {{exec: {{command: [test, -e, /tmp/ready]}}, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 120}}
        volumeMounts: [{{name: data, mountPath: /data}}]
      volumes: [{{name: data, persistentVolumeClaim: {{claimName: data}}}}]
"#
    )
}

/// Waits until it is as it was applied.
///
/// # Errors
/// kubectl's; if it takes longer than 120 s.
pub fn rolled_out(bed: &Bed, namespace: &Namespace) -> Result<()> {
    let status = ["rollout", "status", "deployment/web", "-n", &namespace.name, "--timeout=120s"];
    bed.kubectl(&status).map(drop)
}

/// The pods that are to stay, the newest last.
///
/// # Errors
/// kubectl's.
pub fn pods(bed: &Bed, namespace: &Namespace) -> Result<Vec<Value>> {
    let sort = "--sort-by=.metadata.creationTimestamp";
    let all = bed.get(&["pods", "-n", &namespace.name, "-l", "app=web", sort])?;
    let stays = |pod: &&Value| pod["metadata"]["deletionTimestamp"].is_null();
    Ok(all["items"].as_array().into_iter().flatten().filter(stays).cloned().collect())
}
