//! Local volumes, a small application, and the command under test.

use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::stateful_set::StatefulSet;
use kubernetes::{TIMEOUT, poll};
use serde_json::Value;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use tempfile::TempDir;

/// A class whose volumes are directories on [`NODE`].
pub const LOCAL: &str = "e2e-local";
pub const HOLDFAST: &str = "holdfast-replicated";
pub const SINGLE: &str = "holdfast-single";
pub const NODE: &str = "n2";

/// A PersistentVolume of the class [`LOCAL`]. It is deleted with its data when this is dropped.
pub struct LocalVolume<'a> {
    cluster: &'a Fixture,
    name: &'static str,
}

impl<'a> LocalVolume<'a> {
    pub fn new(cluster: &'a Fixture, name: &'static str, size: &str, mode: &str) -> Self {
        cluster.on_node(NODE, &format!("mkdir /var/tmp/{name}")).unwrap();
        let objects = format!(
            "apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {{name: {LOCAL}}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: v1
kind: PersistentVolume
metadata: {{name: {name}}}
spec:
  storageClassName: {LOCAL}
  accessModes: [{mode}]
  capacity: {{storage: {size}}}
  local: {{path: /var/tmp/{name}}}
  nodeAffinity: {{required: {{nodeSelectorTerms: [matchExpressions: [{{key: kubernetes.io/hostname, operator: In, values: [{NODE}]}}]]}}}}"
        );
        cluster.kubectl_with(&["apply", "-f", "-"], &objects).unwrap();
        Self { cluster, name }
    }
}

impl Drop for LocalVolume<'_> {
    fn drop(&mut self) {
        let _ = self.cluster.kubectl(&["delete", "--wait=false", "pv", self.name]);
        let _ = self.cluster.kubectl(&["delete", "--ignore-not-found", "storageclass", LOCAL]);
        let _ = self.cluster.on_node(NODE, &format!("rm -r /var/tmp/{}", self.name));
    }
}

/// The claim of an [`application`].
#[derive(Clone, Copy)]
pub struct Claim {
    pub class: &'static str,
    pub size: &'static str,
    pub access_mode: &'static str,
    pub is_block: bool,
}

impl Claim {
    pub const SMALL: Self =
        Self { class: HOLDFAST, size: "64Mi", access_mode: "ReadWriteOnce", is_block: false };
}

/// The commands of an [`application`] that does nothing.
pub const IDLE: [&str; 2] = ["true", "true"];

/// Starts a StatefulSet whose pod has the claim `data-NAME-0` at `/data`. It runs `on_start` and
/// `on_stop`, which are shell commands.
pub fn application<'a>(
    cluster: &'a Fixture,
    namespace: &'a Namespace,
    name: &'static str,
    claim: Claim,
    [on_start, on_stop]: [&str; 2],
) -> StatefulSet<'a> {
    let Claim { class, size, access_mode, is_block } = claim;
    let (volume_mode, mount) = if is_block {
        ("Block", "volumeDevices: [{name: data, devicePath: /data}]")
    } else {
        ("Filesystem", "volumeMounts: [{name: data, mountPath: /data}]")
    };
    let script =
        format!("stop() {{ {on_stop}; exit; }}; trap stop TERM; {on_start}; sleep infinity & wait");
    let objects = format!(
        "apiVersion: apps/v1
kind: StatefulSet
metadata: {{name: {name}}}
spec:
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}}}
    spec:
      containers: [{{name: app, image: {}, command: [bash, -c, {script:?}], {mount}}}]
  volumeClaimTemplates:
  - metadata: {{name: data}}
    spec:
      storageClassName: {class}
      accessModes: [{access_mode}]
      volumeMode: {volume_mode}
      resources: {{requests: {{storage: {size}}}}}",
        cluster.postgres
    );
    StatefulSet::start(cluster, namespace, name, &objects, 1).unwrap()
}

/// `holdfast claim move --yes` for claims of `namespace`. It runs the kubectl in the directory `kubectl`.
pub fn command(
    cluster: &Fixture,
    kubectl: &Path,
    namespace: &Namespace,
    arguments: &str,
) -> Command {
    let mut command = Command::new(cluster.program().with_file_name("kubectl-holdfast"));
    command.env("PATH", format!("{}:{}", kubectl.display(), std::env::var("PATH").unwrap()));
    command.args(["claim", "move", "--yes", "-n", &namespace.name]).args(arguments.split(' '));
    command
}

pub fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stderr[..], &output.stdout].concat()).into_owned()
}

/// Runs [`command`] to its end, and returns all that it has printed as a success or an error.
pub fn try_move(
    cluster: &Fixture,
    namespace: &Namespace,
    arguments: &str,
) -> Result<String, String> {
    let kubectl = cluster.program().parent().unwrap();
    let output = command(cluster, kubectl, namespace, arguments).output().unwrap();
    outcome(arguments, &output)
}

fn outcome(arguments: &str, output: &Output) -> Result<String, String> {
    let text = text(output);
    println!("$ holdfast claim move {arguments}\n{text}");
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// A directory in which `script` is called `kubectl`.
pub fn false_kubectl(script: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let kubectl = directory.path().join("kubectl");
    fs::write(&kubectl, script).unwrap();
    fs::set_permissions(&kubectl, Permissions::from_mode(0o755)).unwrap();
    directory
}

/// A [`command`] that has decided on a request to Kubernetes, and has not sent it yet.
pub struct PausedMove {
    arguments: String,
    child: Child,
    lock: File,
    _kubectl: TempDir,
}

impl PausedMove {
    /// Returns when the command is about to run kubectl with arguments and input that match the
    /// regular expression `request`.
    pub fn start(cluster: &Fixture, namespace: &Namespace, arguments: &str, request: &str) -> Self {
        let kubectl = false_kubectl(include_str!("pausing-kubectl.sh"));
        let lock = File::create(kubectl.path().join("kubectl.lock")).unwrap();
        lock.lock().unwrap();
        let mut command = command(cluster, kubectl.path(), namespace, arguments);
        command.env("KUBECTL", cluster.program()).env("PAUSE_AT", request);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        poll(TIMEOUT, || fs::metadata(kubectl.path().join("kubectl.paused")).ok()).unwrap();
        Self { arguments: arguments.to_owned(), child, lock, _kubectl: kubectl }
    }

    /// Lets the command run to its end, as [`try_move`] does.
    pub fn resume(self) -> Result<String, String> {
        self.lock.unlock().unwrap();
        outcome(&self.arguments, &self.child.wait_with_output().unwrap())
    }
}

pub fn class_of(cluster: &Fixture, namespace: &Namespace, claim: &str) -> Value {
    cluster.get(&["pvc", claim, "-n", &namespace.name]).unwrap()["spec"]["storageClassName"].take()
}

/// Waits until nothing of any move is left.
pub fn assert_no_trace(cluster: &Fixture) {
    let kinds = "pv,pvc,pods,jobs,mutatingwebhookconfigurations";
    let mut traces = Vec::new();
    poll(TIMEOUT, || {
        let all = cluster.kubectl(&["get", kinds, "--all-namespaces", "-o", "yaml"]).ok()?;
        let lines =
            all.lines().filter(|line| line.contains("holdfast-move-") || line.contains("dev/move"));
        traces = lines.map(str::to_owned).collect();
        traces.is_empty().then_some(())
    });
    assert!(traces.is_empty(), "{traces:?}");
}
