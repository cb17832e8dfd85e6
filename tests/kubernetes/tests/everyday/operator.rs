//! `kubectl holdfast`: status, why and support, of a claim that is pending and a pod that is stuck.

use kubernetes::bed::{Bed, Namespace};
use kubernetes::poll;
use std::process::Command;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(180);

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

/// It tolerates every taint: other scenarios cordon nodes.
fn pod(bed: &Bed, name: &str, claim: &str, node: &str) -> String {
    let image = &bed.postgres;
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

/// What the plugin prints; kubectl finds it on PATH, or beside itself.
fn plugin(bed: &Bed, words: &str) -> String {
    let path =
        format!("{}:{}", bed.program().parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut kubectl = Command::new(bed.program());
    let output = kubectl.env("PATH", path).arg("holdfast").args(words.split(' ')).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn says(bed: &Bed, words: &str, part: &str) {
    let mut last = String::new();
    let said = poll(PATIENCE, || {
        last = plugin(bed, words);
        last.contains(part).then_some(())
    });
    assert!(said.is_some(), "{words}: no {part:?} in {last}");
    println!("$ kubectl holdfast {words}\n{last}");
}

#[test]
fn the_plugin_says_why_live_and_from_an_archive_without_secrets() {
    let test = "the_plugin_says_why_live_and_from_an_archive_without_secrets";
    let Some(bed) = Bed::find(test) else { return };
    let namespace = Namespace::new(&bed, "holdfast-e2e-why").unwrap();
    let (name, nodes) = (&namespace.name, bed.nodes().unwrap());
    let objects = [
        claim("data", "64Mi"),
        claim("huge", "4Ti"),
        pod(&bed, "first", "data", &nodes[0]),
        pod(&bed, "greedy", "huge", &nodes[0]),
    ];
    namespace.apply(&objects.concat()).unwrap();
    bed.kubectl(&["wait", "-n", name, "pod/first", "--for=condition=Ready", "--timeout=180s"])
        .unwrap();
    namespace.apply(&pod(&bed, "second", "data", &nodes[1])).unwrap();

    let held = format!("is attached to {}, used by pod {name}/first", nodes[0]);
    says(&bed, &format!("why huge -n {name}"), "2 copies need 2 nodes with room for 4Ti");
    says(&bed, &format!("why second -n {name}"), &held);
    says(&bed, "status", "nodes up");
    says(&bed, &format!("volume get {name}/data"), "attached");
    says(
        &bed,
        &format!("bench {name}/data --size 8MiB --rounds 1 --milliseconds 20"),
        "A commit takes",
    );

    let file = std::env::temp_dir().join(format!("{name}-{}.tar.gz", std::process::id()));
    let file = file.to_str().unwrap();
    println!("{}", plugin(&bed, &format!("support {file}")));
    let offline = plugin(&bed, &format!("why {name}/second --from {file}"));
    let tar = Command::new("tar").args(["-xvzOf", file]).output().unwrap();
    std::fs::remove_file(file).unwrap();
    assert!(offline.contains(&held), "{offline}");
    let all = String::from_utf8([tar.stdout, tar.stderr].concat()).unwrap();
    for part in ["/csi-node.log", "/csi-controller.log", "Server Version", "kubeletVersion"] {
        assert!(all.contains(part), "the archive lacks {part}");
    }
    for secret in ["planted-", "PRIVATE KEY"] {
        assert!(!all.contains(secret), "the archive has {secret}");
    }
}
