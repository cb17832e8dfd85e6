//! `kubectl holdfast`: `status`, `why` and `support` for a stuck pod, and local images.

use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll};
use std::process::Command;

fn claim(name: &str, size: &str) -> String {
    format!(
        "---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec: {{storageClassName: holdfast-replicated, accessModes: [ReadWriteOnce], resources: {{requests: {{storage: {size}}}}}}}
"
    )
}

/// The pod tolerates every taint, because other scenarios cordon nodes.
fn pod(cluster: &Fixture, name: &str, claim: &str, node: &str) -> String {
    let image = &cluster.postgres;
    format!(
        "---
apiVersion: v1
kind: Pod
metadata: {{name: {name}, annotations: {{note: planted-1}}}}
spec:
  terminationGracePeriodSeconds: 1
  nodeSelector: {{kubernetes.io/hostname: {node}}}
  tolerations: [{{operator: Exists}}]
  containers:
  - name: main
    image: {image}
    imagePullPolicy: IfNotPresent
    command: [bash, -c, echo planted-2 && exec sleep infinity]
    env: [{{name: WORD, value: planted-3}}]
    volumeMounts: [{{name: data, mountPath: /data}}]
  volumes: [{{name: data, persistentVolumeClaim: {{claimName: {claim}}}}}]
"
    )
}

/// Runs `kubectl holdfast` and returns its output. kubectl's own directory is added to the PATH.
pub fn plugin(cluster: &Fixture, args: &str) -> String {
    let path = format!(
        "{}:{}",
        cluster.program().parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let mut kubectl = Command::new(cluster.program());
    let output = kubectl.env("PATH", path).arg("holdfast").args(args.split(' ')).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

pub fn wait_for_output(cluster: &Fixture, args: &str, part: &str) {
    let mut last = String::new();
    let output = poll(TIMEOUT, || {
        last = plugin(cluster, args);
        last.contains(part).then_some(())
    });
    assert!(output.is_some(), "{args}: no {part:?} in {last}");
    println!("$ kubectl holdfast {args}\n{last}");
}

#[test]
fn plugin_diagnoses_live_and_from_archive_without_secrets() {
    let test = "plugin_diagnoses_live_and_from_archive_without_secrets";
    let Some(cluster) = Fixture::find(test) else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-why").unwrap();
    let name = &namespace.name;
    let nodes = cluster.nodes().unwrap();
    let objects = [
        claim("data", "64Mi"),
        claim("huge", "4Ti"),
        pod(&cluster, "first", "data", &nodes[0]),
        pod(&cluster, "greedy", "huge", &nodes[0]),
    ];
    namespace.apply(&objects.concat()).unwrap();
    cluster
        .kubectl(&["wait", "-n", name, "pod/first", "--for=condition=Ready", KUBECTL_TIMEOUT])
        .unwrap();
    namespace.apply(&pod(&cluster, "second", "data", &nodes[1])).unwrap();

    let held = format!("is attached to {}, used by pod {name}/first", nodes[0]);
    wait_for_output(
        &cluster,
        &format!("why huge -n {name}"),
        "2 replicas need 2 nodes with capacity for 4Ti",
    );
    wait_for_output(&cluster, &format!("why second -n {name}"), &held);
    wait_for_output(&cluster, "status", "nodes up");
    wait_for_output(&cluster, &format!("volume get {name}/data"), "attached");
    wait_for_output(
        &cluster,
        &format!("bench {name}/data --size 8MiB --rounds 1 --milliseconds 20"),
        "A commit takes",
    );

    let file = std::env::temp_dir().join(format!("{name}-{}.tar.gz", std::process::id()));
    let file = file.to_str().unwrap();
    println!("{}", plugin(&cluster, &format!("support {file}")));
    let offline = plugin(&cluster, &format!("why {name}/second --from {file}"));
    let tar = Command::new("tar").args(["-xvzOf", file]).output().unwrap();
    std::fs::remove_file(file).unwrap();
    assert!(offline.contains(&held), "{offline}");
    let all = String::from_utf8([tar.stdout, tar.stderr].concat()).unwrap();
    for part in [
        "/csi-node.log",
        "/csi-controller.log",
        "/controller.log",
        "Server Version",
        "kubeletVersion",
    ] {
        assert!(all.contains(part), "the archive lacks {part}");
    }
    for secret in ["planted-", "PRIVATE KEY"] {
        assert!(!all.contains(secret), "the archive has {secret}");
    }
}

#[test]
fn a_local_image_is_imported_and_exported_through_kubectl() {
    let Some(cluster) = Fixture::find("a_local_image_is_imported_and_exported_through_kubectl")
    else {
        return;
    };
    let file = std::env::temp_dir().join(format!("holdfast-e2e-{}.img", std::process::id()));
    let image: Vec<u8> = (0..2_u32 << 20).flat_map(u32::to_le_bytes).collect();
    std::fs::write(&file, &image).unwrap();
    let mut printed = plugin(&cluster, &format!("volume import e2e-image -i {}", file.display()));
    std::fs::remove_file(&file).unwrap();
    printed += &plugin(&cluster, &format!("volume export e2e-image -o {}", file.display()));
    plugin(&cluster, "volume delete e2e-image");
    assert!(std::fs::read(&file).is_ok_and(|exported| exported == image), "{printed}");
    std::fs::remove_file(&file).unwrap();
}
