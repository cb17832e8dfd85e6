//! What docs/tasks/switch/from-portworx.md says about Portworx's manifests.

use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll};

/// A class and a claim as in Portworx's tutorials, which name the class in an annotation.
fn class_and_claim(name: &str, parameters: &str, annotations: &str) -> String {
    format!(
        "apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {{name: holdfast-e2e-{name}, labels: {{holdfast-e2e: tutorial}}}}
provisioner: csi.holdfast.dev
parameters: {{{parameters}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {name}
  annotations: {{volume.beta.kubernetes.io/storage-class: holdfast-e2e-{name}, {annotations}}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 300Mi}}}}}}"
    )
}

/// Runs `script` in a pod whose working directory is the claim `data`, and returns its output.
fn run(cluster: &Fixture, namespace: &Namespace, scheduler: &str, script: &str) -> String {
    let pod = format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: script}}
spec:
  schedulerName: {scheduler}
  restartPolicy: Never
  volumes: [{{name: data, persistentVolumeClaim: {{claimName: data}}}}]
  containers:
  - name: script
    image: {}
    workingDir: /data
    command: [sh, -c, {script:?}]
    volumeMounts: [{{name: data, mountPath: /data}}]",
        cluster.postgres
    );
    // The namespace may lack its service account yet, and a webhook may time out.
    poll(TIMEOUT, || namespace.apply(&pod).ok()).unwrap();
    let done = "--for=jsonpath={.status.phase}=Succeeded";
    cluster.kubectl(&["wait", "-n", &namespace.name, "pod/script", done, KUBECTL_TIMEOUT]).unwrap();
    let output = cluster.kubectl(&["logs", "-n", &namespace.name, "script"]).unwrap();
    namespace.delete_pod("script").unwrap();
    output
}

/// The cluster must have been installed with `replaceStork`, and have no pool of class `low`.
#[test]
fn portworx_tutorial_runs_or_is_refused_with_an_alternative() {
    let Some(cluster) = Fixture::find("portworx_tutorial_runs_or_is_refused_with_an_alternative")
    else {
        return;
    };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-tutorial").unwrap();
    let objects = [
        class_and_claim("data", "io_priority: low, io_profile: db, group: db, fs: xfs", ""),
        class_and_claim("sticky", "sticky: 'true'", ""),
        class_and_claim("secure", "secure: 'true'", ""),
        class_and_claim("annotated", "", "px/secure: 'true'"),
    ];
    namespace.apply(&objects.join("\n---\n")).unwrap();
    assert_eq!(run(&cluster, &namespace, "stork", "stat -f -c %T ."), "xfs\n");
    for text in [
        "no effect in Holdfast: io_profile",
        "prefers pools of class low",
        "use reclaimPolicy: Retain",
        "without a Secret",
        "px/secure is not supported",
    ] {
        let events = || cluster.kubectl(&["events", "-n", &namespace.name]).ok();
        poll(TIMEOUT, || events().filter(|all| all.contains(text))).expect(text);
    }
    cluster.kubectl(&["delete", "storageclass", "-l", "holdfast-e2e=tutorial"]).unwrap();
}
