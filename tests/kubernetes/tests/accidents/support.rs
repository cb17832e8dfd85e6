//! Runs the runbook and the CLI through the kubeconfig, and changes what nodes find when they boot.

use kubernetes::fixture::Fixture;
use kubernetes::{TIMEOUT, poll};
use std::process::Command;

/// Leaves a node nothing of Holdfast and kubelet except the pool.
pub const REINSTALL: &str =
    "find /var/lib/holdfast /var/lib/kubelet -mindepth 1 ! -path /var/lib/holdfast/pool -delete";

/// `holdfast` with the lab's node names.
const HOLDFAST: &str = r#"holdfast() { kubectl holdfast "${@/node-1/n1}"; }"#;

/// The lab's cluster, once it is healthy.
pub fn lab(test: &str) -> Option<Fixture> {
    let cluster = Fixture::with_fault(test, "new-control-plane")?;
    healthy(&cluster);
    Some(cluster)
}

/// Waits until `holdfast status` finds nothing, and pods can be scheduled on every node.
pub fn healthy(cluster: &Fixture) {
    says(cluster, "status", "healthy:");
    cluster.wait_healthy(TIMEOUT).unwrap();
}

/// Shell commands that define `kubectl` and `holdfast`.
pub fn setup(cluster: &Fixture) -> String {
    let directory = cluster.program().parent().unwrap().display();
    format!("PATH={directory}:$PATH; {HOLDFAST}")
}

/// Runs block `index` of a section of the runbook, and returns its output.
pub fn runbook(cluster: &Fixture, section: &str, index: usize) -> String {
    let printed = lab::runbook::run(&setup(cluster), section, index).unwrap();
    println!("{section}:\n{printed}");
    printed
}

/// Runs `holdfast ARGUMENTS` until its output contains `part`.
pub fn says(cluster: &Fixture, arguments: &str, part: &str) {
    let script = format!("{}; holdfast {arguments} 2>&1", setup(cluster));
    let mut last = String::new();
    let found = poll(TIMEOUT, || {
        let output = Command::new("bash").args(["-c", &script]).output().unwrap();
        last = String::from_utf8_lossy(&output.stdout).into_owned();
        last.contains(part).then_some(())
    });
    assert!(found.is_some(), "holdfast {arguments}: no {part:?} in {last}");
}

/// Runs kubectl with arguments that are separated by spaces.
pub fn kubectl(cluster: &Fixture, arguments: &str) -> String {
    cluster.kubectl(&arguments.split(' ').collect::<Vec<_>>()).unwrap()
}

/// Writes a file on a node.
pub fn write(cluster: &Fixture, node: &str, path: &str, text: &str) {
    let write =
        format!("mkdir -p $(dirname {path}) && cat >{path} <<'END' && echo written\n{text}\nEND");
    assert_eq!(cluster.on_node(node, &write).unwrap(), "written\n");
}

/// Has the node's init script run `commands` at the next boot only, before kubelet starts.
pub fn at_next_boot(cluster: &Fixture, node: &str, commands: &str) {
    write(cluster, node, "/var/boot.d/once", &format!("{commands}\nrm /var/boot.d/once"));
}

/// Injects `fault` on all `nodes` at once.
pub fn on_all(cluster: &Fixture, fault: &str, nodes: &[String]) {
    std::thread::scope(|scope| {
        for node in nodes {
            scope.spawn(move || cluster.fault(fault, node).unwrap());
        }
    });
}
