//! The cluster under test: access through kubectl, and fault injection on its nodes.

use crate::KUBECTL_TIMEOUT;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The PostgreSQL image, unless `HOLDFAST_E2E_POSTGRES` names another.
const POSTGRES: &str = "localhost/pg:15";

/// The namespace of Holdfast's own pods.
pub const SYSTEM: &str = "holdfast-system";

/// The CPU request of a scenario's containers. Without one, all of them together would have a
/// three-hundredth of the weight of Holdfast's pods, and would starve while the cores are busy.
const DEFAULT_MILLICORES: u32 = 50;

/// A running cluster with Holdfast installed.
#[derive(Clone, Debug)]
pub struct Fixture {
    kubectl: PathBuf,
    /// A directory of fault injection programs, with or without the suffix `.sh`. These take a node
    /// name: `cut` and `heal` (packets are dropped), `link-down` and `link-up`, `crash`, `shutdown`
    /// (SIGTERM to every process first) and `boot`. `api-cut` and `api-heal` make the API server
    /// unreachable and reachable again, and take the argument `all`. So does `new-control-plane`,
    /// which only the lab has. With a stacked control plane, `lead-controller-manager`,
    /// `lead-scheduler`, `lead-etcd` and `serve-kubelets` move that role to a node.
    faults: Option<PathBuf>,
    /// The image for the database and its clients: PostgreSQL's programs, plus `pg-start`.
    pub postgres: String,
}

impl Fixture {
    /// Returns the cluster that the environment names. If there is none, prints that `test` is
    /// skipped.
    ///
    /// - `KUBECONFIG`: the cluster, for `kubectl` in the PATH (`HOLDFAST_E2E_KUBECTL` for another one);
    /// - `HOLDFAST_E2E_FAULTS`: directory of programs that cut nodes off, heal, crash and boot them;
    /// - `HOLDFAST_E2E_POSTGRES`: image with PostgreSQL.
    #[must_use]
    pub fn find(test: &str) -> Option<Self> {
        let set = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let kubectl = set("HOLDFAST_E2E_KUBECTL").map(PathBuf::from);
        if kubectl.is_none() && set("KUBECONFIG").is_none() {
            println!("SKIPPED: {test}: no cluster (KUBECONFIG or HOLDFAST_E2E_KUBECTL)");
            return None;
        }
        Some(Self {
            kubectl: kubectl.unwrap_or_else(|| "kubectl".into()),
            faults: set("HOLDFAST_E2E_FAULTS").map(PathBuf::from),
            postgres: std::env::var("HOLDFAST_E2E_POSTGRES").unwrap_or_else(|_| POSTGRES.into()),
        })
    }

    /// As [`Self::find`], for scenarios that need a node to fail.
    #[must_use]
    pub fn with_faults(test: &str) -> Option<Self> {
        let cluster = Self::find(test)?;
        if cluster.faults.is_none() {
            println!("SKIPPED: {test}: no fault injection programs (HOLDFAST_E2E_FAULTS)");
            return None;
        }
        Some(cluster)
    }

    /// As [`Self::with_faults`], for scenarios that need a program of this name.
    #[must_use]
    pub fn with_fault(test: &str, fault: &str) -> Option<Self> {
        let cluster = Self::with_faults(test)?;
        if cluster.fault_program(fault).is_none() {
            println!("SKIPPED: {test}: there is no program {fault} (HOLDFAST_E2E_FAULTS)");
            return None;
        }
        Some(cluster)
    }

    /// As [`Self::find`], for scenarios that need this image on the nodes.
    #[must_use]
    pub fn with_image(test: &str, image: &str) -> Option<Self> {
        let cluster = Self::find(test)?;
        let nodes = cluster.get(&["nodes"]).map(|nodes| nodes.to_string()).unwrap_or_default();
        if !nodes.contains(image) {
            println!("SKIPPED: {test}: the nodes have no image {image}");
            return None;
        }
        Some(cluster)
    }

    /// Acquires the exclusive right to cordon nodes. Other scenarios that need it wait until the
    /// result is dropped.
    #[must_use]
    pub fn cordons(&self) -> Cordons<'_> {
        // Each scenario is a process of its own, so the lock is on a file that all of them have.
        let program = std::env::current_exe().expect("the path of this program");
        let lock = File::open(program).expect("this program is readable");
        lock.lock().expect("a file can be locked");
        Cordons { cluster: self, nodes: Vec::new(), _lock: lock }
    }

    /// The path of kubectl.
    #[must_use]
    pub fn program(&self) -> &std::path::Path {
        &self.kubectl
    }

    /// Runs kubectl and returns its output.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.kubectl_with(arguments, "")
    }

    /// Returns kubectl's output for a namespace, or its error, for use in a failure report.
    pub(crate) fn output_or_error(&self, namespace: &str, arguments: &[&str]) -> String {
        let arguments = [arguments, &["-n", namespace]].concat();
        self.kubectl(&arguments).unwrap_or_else(|error| format!("{error:#}\n"))
    }

    /// As [`Self::kubectl`], with text on its standard input.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn kubectl_with(&self, arguments: &[&str], input: &str) -> Result<String> {
        use std::io::Write as _;
        let mut child = Command::new(&self.kubectl)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("starting {}", self.kubectl.display()))?;
        child.stdin.take().context("no standard input")?.write_all(input.as_bytes())?;
        let output = child.wait_with_output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "kubectl {}: {}", arguments.join(" "), error.trim());
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Returns an object, or a list of objects, as JSON.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn get(&self, arguments: &[&str]) -> Result<Value> {
        let mut all = vec!["get", "-o", "json"];
        all.extend_from_slice(arguments);
        Ok(serde_json::from_str(&self.kubectl(&all)?)?)
    }

    /// The present kubeconfig as JSON, changed so that it impersonates `user`.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn kubeconfig_of(&self, user: &str) -> Result<Value> {
        let view = ["config", "view", "--minify", "--flatten", "-o", "json"];
        let mut config: Value = serde_json::from_str(&self.kubectl(&view)?)?;
        config["users"][0]["user"]["as"] = user.into();
        Ok(config)
    }

    /// Returns the Holdfast volume id of a claim.
    ///
    /// # Errors
    /// If kubectl fails, or the claim is not bound.
    pub fn volume(&self, namespace: &str, claim: &str) -> Result<String> {
        let claim = self.get(&["persistentvolumeclaim", claim, "-n", namespace])?;
        let name = claim["spec"]["volumeName"].as_str().context("the claim has no volume")?;
        let volume = self.get(&["persistentvolume", name])?;
        Ok(volume["spec"]["csi"]["volumeHandle"].as_str().context("not a CSI volume")?.to_owned())
    }

    /// Names of the nodes.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn nodes(&self) -> Result<Vec<String>> {
        let nodes = self.get(&["nodes"])?;
        let items = nodes["items"].as_array().context("no items in the node list")?;
        Ok(items.iter().filter_map(|n| Some(n["metadata"]["name"].as_str()?.to_owned())).collect())
    }

    /// Runs the fault injection program `fault` for a node. Returns its start time, as [`now`]
    /// does.
    ///
    /// # Errors
    /// If the program is missing or fails.
    pub fn fault(&self, fault: &str, node: &str) -> Result<f64> {
        let program = self.fault_program(fault).with_context(|| format!("no program {fault}"))?;
        let begun = now();
        let output = Command::new(&program).arg(node).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{} {node}: {error}", program.display());
        Ok(begun)
    }

    fn fault_program(&self, fault: &str) -> Option<PathBuf> {
        let directory = self.faults.as_ref()?;
        let named = |ending: &str| directory.join(format!("{fault}{ending}"));
        [named(""), named(".sh")].into_iter().find(|path| path.is_file())
    }

    /// Runs a shell command directly on a node and returns its output. This requires a program `in
    /// NODE COMMAND…` in the fault injection directory.
    #[must_use]
    pub fn on_node(&self, node: &str, command: &str) -> Option<String> {
        let output =
            Command::new(self.fault_program("in")?).args([node, "sh", "-c", command]).output();
        Some(String::from_utf8_lossy(&output.ok()?.stdout).into_owned())
    }

    /// Runs `kubectl holdfast --json` as the kubeconfig's user, and returns its output. The plugin is
    /// next to kubectl, or on the PATH.
    ///
    /// # Errors
    /// If it fails.
    pub fn administer(&self, arguments: &[&str]) -> Result<String> {
        let directory = self.kubectl.parent().context("kubectl has no directory")?;
        let path = format!("{}:{}", directory.display(), std::env::var("PATH")?);
        let mut command = Command::new(&self.kubectl);
        let output =
            command.env("PATH", path).args(["holdfast", "--json"]).args(arguments).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "holdfast {}: {}", arguments.join(" "), error.trim());
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs `holdfast --json` in the pod on `node`, with that node's permissions, and returns its output.
    ///
    /// # Errors
    /// If kubectl or `holdfast` fails.
    pub fn holdfast(&self, node: &str, arguments: &[&str]) -> Result<Value> {
        let pods = self.get(&[
            "pods",
            "-n",
            SYSTEM,
            "-l",
            "app.kubernetes.io/component=node",
            "--field-selector",
            &format!("spec.nodeName={node}"),
        ])?;
        // After an update, the node's previous pod may still be terminating.
        let pod = pods["items"]
            .as_array()
            .into_iter()
            .flatten()
            .min_by_key(|pod| pod["metadata"]["deletionTimestamp"].is_string())
            .and_then(|pod| pod["metadata"]["name"].as_str())
            .context("the node has no Holdfast pod")?;
        let exec = ["exec", "-n", SYSTEM, pod, "-c", "replicator", "--", "holdfast", "--json"];
        Ok(serde_json::from_str(&self.kubectl(&[&exec[..], arguments].concat())?)?)
    }

    /// Waits until every node is up and untainted, and no volume is degraded.
    ///
    /// # Errors
    /// Describes what is still unhealthy after `timeout`.
    pub fn wait_healthy(&self, timeout: Duration) -> Result<()> {
        match crate::poll(timeout, || self.check().ok()) {
            Some(()) => Ok(()),
            None => self.check(),
        }
    }

    fn check(&self) -> Result<()> {
        for node in self.nodes()? {
            let taints = self.taints(&node)?;
            ensure!(taints.is_empty(), "{node} is tainted: {taints:?}");
            let status = self.holdfast(&node, &["cluster", "status"])?;
            for other in status["nodes"].as_array().context("nodes")? {
                ensure!(
                    other["state"] == "up",
                    "{node} reports {} as {}",
                    other["name"],
                    other["state"]
                );
            }
            for volume in status["volumes"].as_array().context("volumes")? {
                ensure!(volume["degraded"] == false, "volume {} is degraded", volume["name"]);
            }
        }
        Ok(())
    }

    /// Taints of a node, as `key:effect`.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn taints(&self, node: &str) -> Result<Vec<String>> {
        let node = self.get(&["node", node])?;
        let taints = node["spec"]["taints"].as_array().cloned().unwrap_or_default();
        let text = |taint: &Value| {
            Some(format!("{}:{}", taint["key"].as_str()?, taint["effect"].as_str()?))
        };
        Ok(taints.iter().filter_map(text).collect())
    }
}

/// The exclusive right to cordon nodes. Dropping it uncordons them.
#[derive(Debug)]
pub struct Cordons<'a> {
    cluster: &'a Fixture,
    nodes: Vec<String>,
    _lock: File,
}

impl Cordons<'_> {
    /// Cordons a node.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn add(&mut self, node: &str) -> Result<()> {
        self.nodes.push(node.to_owned());
        self.cluster.kubectl(&["cordon", node]).map(drop)
    }

    /// Uncordons the nodes, but keeps the right to cordon.
    pub fn lift(&mut self) {
        for node in self.nodes.drain(..) {
            if let Err(error) = self.cluster.kubectl(&["uncordon", &node]) {
                eprintln!("{node} stays cordoned: {error:#}");
            }
        }
    }
}

impl Drop for Cordons<'_> {
    fn drop(&mut self) {
        self.lift();
    }
}

/// Undoes a fault when dropped. The fields are the cluster, the node, and the program to run.
#[derive(Debug)]
pub struct FaultGuard<'a>(pub &'a Fixture, pub String, pub &'static str);

impl Drop for FaultGuard<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.0.fault(self.2, &self.1) {
            eprintln!("could not undo the fault on {}: {error:#}", self.1);
        }
    }
}

/// Seconds since 1970.
#[must_use]
pub fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_secs_f64()
}

/// A namespace that is deleted, with everything in it, when dropped.
#[derive(Debug)]
pub struct Namespace {
    cluster: Fixture,
    pub name: String,
}

impl Namespace {
    /// Creates the namespace, after deleting any leftover one with the same name.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn new(cluster: &Fixture, name: &str) -> Result<Self> {
        cluster.kubectl(&[
            "delete",
            "namespace",
            name,
            "--ignore-not-found",
            "--wait=true",
            KUBECTL_TIMEOUT,
        ])?;
        cluster.kubectl(&["create", "namespace", name])?;
        let namespace = Self { cluster: cluster.clone(), name: name.to_owned() };
        namespace.request_cpu(DEFAULT_MILLICORES)?;
        Ok(namespace)
    }

    /// Sets the CPU request of the containers that are created from now on and have none of their own.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn request_cpu(&self, millicores: u32) -> Result<()> {
        self.apply(&format!(
            "{{apiVersion: v1, kind: LimitRange, metadata: {{name: cpu}},
              spec: {{limits: [{{type: Container, defaultRequest: {{cpu: {millicores}m}}}}]}}}}"
        ))
    }

    /// Applies manifests in the namespace.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn apply(&self, objects: &str) -> Result<()> {
        self.cluster.kubectl_with(&["apply", "-n", &self.name, "-f", "-"], objects).map(drop)
    }

    /// Deletes a pod and waits until it is gone.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn delete_pod(&self, name: &str) -> Result<()> {
        self.cluster.kubectl(&["delete", "pod", name, "-n", &self.name]).map(drop)
    }

    /// Describes the pods and the latest events, because a failed scenario's cluster is soon
    /// removed.
    fn diagnostics(&self) -> String {
        const PODS: &str = "custom-columns=POD:.metadata.name,CREATED:.metadata.creationTimestamp,\
            NODE:.spec.nodeName,PINNED-NODE:.metadata.annotations.holdfast\\.dev/pinned-node,PHASE:.status.phase";
        const EVENTS: usize = 15;
        let events = self.cluster.output_or_error(&self.name, &["events"]);
        let events: Vec<_> = events.lines().collect();
        self.cluster.output_or_error(&self.name, &["get", "pods", "-o", PODS])
            + &events[events.len().saturating_sub(EVENTS)..].join("\n")
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("namespace {} when its scenario failed:\n{}", self.name, self.diagnostics());
        }
        let delete = ["delete", "namespace", &self.name, "--wait=true", KUBECTL_TIMEOUT];
        if let Err(error) = self.cluster.kubectl(&delete) {
            eprintln!("namespace {}: {error:#}", self.name);
        }
    }
}
