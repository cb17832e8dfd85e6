//! Holdfast on n3, a guest that enforces SELinux (selinux-node.sh).

use super::support::{GUEST_VALUES, Lab, POOL, SLOW_PROBES, helm};
use kubernetes::KUBECTL_TIMEOUT;
use kubernetes::drain::wait_for_guards;
use kubernetes::fixture::SYSTEM;

/// Kubelet has the driver mount the claim `mounted` with the pod's label, and containerd relabels the
/// files of `relabelled`.
const OBJECTS: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: mounted}
spec: {accessModes: [ReadWriteOncePod], resources: {requests: {storage: 100Mi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: relabelled}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 100Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: confined}
spec:
  nodeSelector: {kubernetes.io/hostname: n3}
  terminationGracePeriodSeconds: 0
  securityContext: {runAsUser: 1000, fsGroup: 1000, seLinuxOptions: {level: "s0:c1,c2"}}
  containers:
  - name: confined
    image: IMAGE
    command: [sleep, infinity]
    volumeMounts: [{name: mounted, mountPath: /mounted}, {name: relabelled, mountPath: /relabelled}]
  volumes:
  - {name: mounted, persistentVolumeClaim: {claimName: mounted}}
  - {name: relabelled, persistentVolumeClaim: {claimName: relabelled}}
"#;

#[test]
#[ignore = "only in `make prove`"]
fn confined_pod_uses_its_volumes_across_an_update() {
    let Some(lab) = Lab::find("confined_pod_uses_its_volumes_across_an_update") else { return };
    lab.run(SLOW_PROBES);
    lab.run(&helm(&format!("{GUEST_VALUES} --set-json 'pools.default={POOL}'")));
    lab.ready(3);
    wait_for_guards(&lab.0).unwrap();

    lab.0.kubectl_with(&["apply", "-f", "-"], &OBJECTS.replace("IMAGE", &lab.0.postgres)).unwrap();
    lab.run(&format!("kubectl wait --for=condition=Ready pod/confined {KUBECTL_TIMEOUT}"));
    let label = in_pod(&lab, "cat /proc/self/attr/current");
    assert!(label.contains("container_t:s0:c1,c2"), "{label}");
    // Only a kernel that enforces the policy refuses this.
    in_pod(&lab, "! printf system_u:system_r:container_t:s0:c1 >/proc/self/attr/current");
    in_pod(&lab, r#"grep " /mounted .*context=.*c1,c2" /proc/mounts"#);
    let append =
        "for file in /mounted/log /relabelled/log; do echo written >>$file; sync $file; done";
    in_pod(&lab, append);

    lab.run(&format!("kubectl rollout restart -n {SYSTEM} daemonset"));
    lab.ready(3);
    in_pod(&lab, append);
    assert_eq!(in_pod(&lab, "cat /mounted/log /relabelled/log"), "written\n".repeat(4));
    // A refused request to an NBD device is sent again on a new connection, so only the log shows it.
    assert_eq!(lab.run("sed /setcurrent/d n3/log/denials.log"), "");
}

fn in_pod(lab: &Lab, script: &str) -> String {
    lab.run(&format!("timeout 600 kubectl exec confined -- sh -ec '{script}'"))
}
