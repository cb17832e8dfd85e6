//! Moves a shared claim that pods on two nodes write. Both volumes are mounted over NFS, on n2 and n3, which run
//! in user-mode Linux.

use super::support::{GUEST_VALUES, Lab, POOL, SLOW_PROBES, helm};
use kubernetes::KUBECTL_TIMEOUT;

/// Each pod's last write changes a file in place, while the other node has its attributes cached.
const WRITER: &str = "file=/data/$HOSTNAME; trap 'echo stopped | dd of=$file conv=notrunc,fsync; exit' TERM; \
    [ -e $file ] || echo running >$file; sync $file; sleep infinity & wait";

fn objects(image: &str) -> String {
    format!(
        "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: files}}
spec: {{accessModes: [ReadWriteMany], storageClassName: holdfast-replicated, resources: {{requests: {{storage: 256Mi}}}}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{name: writer}}
spec:
  replicas: 2
  podManagementPolicy: Parallel
  selector: {{matchLabels: {{app: writer}}}}
  template:
    metadata: {{labels: {{app: writer}}}}
    spec:
      securityContext: {{runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch}}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {{topologyKey: kubernetes.io/hostname, labelSelector: {{matchLabels: {{app: writer}}}}}}
      containers: [{{name: writer, image: {image}, command: [bash, -c, {WRITER:?}], volumeMounts: [{{name: data, mountPath: /data}}]}}]
      volumes: [{{name: data, persistentVolumeClaim: {{claimName: files}}}}]"
    )
}

#[test]
#[ignore = "only in `make prove`"]
fn a_shared_claim_moves_with_the_last_writes_of_both_nodes() {
    let Some(lab) = Lab::find("a_shared_claim_moves_with_the_last_writes_of_both_nodes") else {
        return;
    };
    lab.run(SLOW_PROBES);
    let values = format!("--set drainProtection.enabled=false --set-json 'pools.default={POOL}'");
    lab.run(&helm(&format!("{GUEST_VALUES} {values}")));
    lab.ready(3);
    // It has no NFS client.
    lab.run("kubectl cordon n1");
    lab.0.kubectl_with(&["apply", "-f", "-"], &objects(&lab.0.postgres)).unwrap();
    lab.run(&format!("kubectl rollout status statefulset/writer {KUBECTL_TIMEOUT}"));
    let read = "timeout 600 kubectl exec writer-0 -- cat /data/writer-0 /data/writer-1";
    lab.says(read, "running\nrunning\n");

    lab.run("kubectl holdfast claim move files --to holdfast-single --yes");
    assert_eq!(lab.run(read), "stopped\nstopped\n");
    lab.says("kubectl exec writer-1 -- stat -c %u:%g /data/writer-0", "1000:1000");
    lab.says("kubectl get pvc files", "holdfast-single");
    lab.run("kubectl holdfast claim move files --finish --yes");
}
