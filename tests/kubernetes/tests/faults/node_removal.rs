//! A node fails permanently. The cluster removes it, and it can rejoin empty as a new node once an
//! administrator has admitted it.

use kubernetes::fixture::{FaultGuard, Fixture, SYSTEM};
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll};
use serde_json::Value;

/// The smallest value that the controller accepts.
const GONE_AFTER: &str = "--gone-after-seconds=60";

/// Runs the controllers with the shortest removal delay until this is dropped.
struct ShortRemovalDelay<'a>(&'a Fixture);

impl<'a> ShortRemovalDelay<'a> {
    fn new(cluster: &'a Fixture) -> Self {
        let path = "/spec/template/spec/containers/0/command/-";
        change(
            cluster,
            &format!(r#"[{{"op": "add", "path": "{path}", "value": "{GONE_AFTER}"}}]"#),
        );
        Self(cluster)
    }
}

impl Drop for ShortRemovalDelay<'_> {
    fn drop(&mut self) {
        let number = command(self.0).len() - 1;
        let path = format!("/spec/template/spec/containers/0/command/{number}");
        change(self.0, &format!(r#"[{{"op": "remove", "path": "{path}"}}]"#));
    }
}

fn command(cluster: &Fixture) -> Vec<Value> {
    let deployment = cluster.get(&["deployment", "-n", SYSTEM, "holdfast-controller"]).unwrap();
    deployment["spec"]["template"]["spec"]["containers"][0]["command"].as_array().unwrap().clone()
}

fn change(cluster: &Fixture, patch: &str) {
    let name = "deployment/holdfast-controller";
    cluster.kubectl(&["patch", "-n", SYSTEM, name, "--type=json", "-p", patch]).unwrap();
    cluster.kubectl(&["rollout", "status", "-n", SYSTEM, name, KUBECTL_TIMEOUT]).unwrap();
}

/// Returns the number and Raft role of the node called `name`, and whether it is up, as seen by the
/// node `via`.
fn member(cluster: &Fixture, via: &str, name: &str) -> Option<(u64, String, bool)> {
    let status = cluster.holdfast(via, &["cluster", "status"]).ok()?;
    let node = status["nodes"].as_array()?.iter().find(|node| node["name"] == name)?.clone();
    let role = node["raft_role"].as_str()?.to_owned();
    Some((node["node"].as_u64()?, role, node["state"] == "up"))
}

/// Deletes Holdfast's files on a node, as if its disk had been replaced.
fn empty_directory(cluster: &Fixture, node: &str) {
    let daemonset = cluster.get(&["daemonset", "-n", SYSTEM, "holdfast-node"]).unwrap();
    let join = &daemonset["spec"]["template"]["spec"]["initContainers"][0]["command"];
    assert_eq!(join[1], "--directory");
    let directory = join[2].as_str().unwrap();
    let remove = format!("find {directory} -mindepth 1 -type f -print -delete");
    let removed = cluster.on_node(node, &remove).unwrap();
    assert!(removed.contains("identity.json"), "{removed}");
}

#[test]
#[ignore = "only in `make prove`"]
fn deleted_node_is_removed_and_rejoins_with_a_new_number() {
    let test = "deleted_node_is_removed_and_rejoins_with_a_new_number";
    let Some(cluster) = Fixture::with_fault(test, "in") else { return };
    cluster.wait_healthy(TIMEOUT).unwrap();
    let nodes = cluster.nodes().unwrap();
    let gone = nodes.last().unwrap();
    let via = &nodes[0];
    let (number, ..) = member(&cluster, via, gone).unwrap();
    let short_delay = ShortRemovalDelay::new(&cluster);

    empty_directory(&cluster, gone);
    let guard = FaultGuard(&cluster, gone.clone(), "boot");
    cluster.fault("crash", gone).unwrap();
    cluster.kubectl(&["delete", "node", gone]).unwrap();
    let removed = poll(TIMEOUT, || member(&cluster, via, gone).is_none().then_some(()));
    removed.expect("the cluster removes the node");

    drop(guard);
    let advice = format!("`holdfast node admit {gone}`");
    let logs = ["logs", "-n", SYSTEM, "-l", "app.kubernetes.io/component=node", "-c", "join"];
    let waiting = poll(TIMEOUT, || cluster.kubectl(&logs).ok().filter(|log| log.contains(&advice)));
    waiting.expect("the node's pod says what it waits for");
    assert_eq!(member(&cluster, via, gone), None);
    // For a member, the command only ends a revocation.
    let revoke = serde_json::json!({ "data": { via: "revoked" } }).to_string();
    let admissions = "configmap/holdfast-admissions";
    cluster.kubectl(&["patch", admissions, "-n", SYSTEM, "-p", &revoke]).unwrap();
    cluster.administer(&["node", "admit", via]).unwrap();
    let refused = cluster.administer(&["node", "admit", via]).unwrap_err();
    assert!(refused.to_string().contains("is a member"), "{refused}");
    cluster.administer(&["node", "admit", gone]).unwrap();
    let back = poll(TIMEOUT, || {
        member(&cluster, via, gone).filter(|(_, role, up)| *up && role == "voter")
    });
    let (again, ..) = back.expect("the node is a voter again");
    println!("{test}: {gone} was number {number} and is number {again}");
    assert!(again > number);
    drop(short_delay);
    cluster.wait_healthy(TIMEOUT).unwrap();
}
