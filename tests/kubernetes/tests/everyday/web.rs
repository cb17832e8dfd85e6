//! The web UI's Kubernetes authentication and its actions on claims, through `kubectl
//! port-forward`.

use kubernetes::deployment::{deployment, rolled_out};
use kubernetes::fixture::{Fixture, Namespace, SYSTEM};
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll};
use serde_json::{Value, json};
use std::fs::read_link;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

const NAME: &str = "holdfast-e2e-web";

/// A user of the web UI, with a bearer token.
pub struct User<'a>(&'a Fixture, String);

impl<'a> User<'a> {
    /// Creates a service account named `role` and binds the ClusterRole `role` to it.
    pub fn with_role(cluster: &'a Fixture, namespace: &Namespace, role: &str) -> Self {
        let name = &namespace.name;
        Self::bind(cluster, namespace, role, role);
        cluster.kubectl(&["create", "serviceaccount", role, "-n", name]).unwrap();
        let token = cluster.kubectl(&["create", "token", role, "-n", name]).unwrap();
        Self(cluster, token.trim().into())
    }

    /// Binds the ClusterRole `role` to a service account.
    pub fn bind(cluster: &Fixture, namespace: &Namespace, account: &str, role: &str) {
        let name = &namespace.name;
        let binding = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1",
            "kind": "ClusterRoleBinding",
            "metadata": owned_by_namespace(cluster, name, &format!("{name}-{role}")),
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "ServiceAccount", "name": account, "namespace": name}],
        });
        namespace.apply(&binding.to_string()).unwrap();
    }

    pub fn get(&self, path: &str) -> (u16, Value) {
        self.request(path, &[])
    }

    pub fn act(&self, action: &Value, expected: u16) -> Value {
        let (status, answer) = self.request("actions", &["--data", &action.to_string()]);
        assert_eq!(status, expected, "{action}: {answer}");
        answer
    }

    /// Opens a new port-forward for each request, because other scenarios may delete the
    /// controller's pod.
    fn request(&self, path: &str, more: &[&str]) -> (u16, Value) {
        let answer = poll(TIMEOUT, || {
            let mut forward = Command::new(self.0.program());
            forward.args(["port-forward", "-n", SYSTEM, "deployment/holdfast-web", ":7440"]);
            let mut forward = forward.stdout(Stdio::piped()).spawn().unwrap();
            let answer = self.through(&mut forward, path, more);
            forward.kill().unwrap();
            forward.wait().unwrap();
            answer.filter(|(status, _)| *status != 503)
        });
        answer.expect("the web server responds")
    }

    fn through(&self, forward: &mut Child, path: &str, more: &[&str]) -> Option<(u16, Value)> {
        // "Forwarding from 127.0.0.1:PORT -> 7440"
        let line = BufReader::new(forward.stdout.as_mut()?).lines().next()?.ok()?;
        let url = format!("http://{}/api/{path}", line.split(' ').nth(2)?);
        // The lab's kubectl runs in another network namespace, with its own loopback.
        let network = format!("/proc/{}/ns/net", forward.id());
        let mut curl = Command::new("env");
        if read_link(&network).ok()? != read_link("/proc/self/ns/net").ok()? {
            curl.args(["nsenter", &format!("--net={network}")]);
        }
        curl.args(["curl", "--silent", "--noproxy", "*", "--max-time", "60", &url]).args(more);
        curl.args(["--write-out", "\n%{http_code}", "--oauth2-bearer", &self.1]);
        let text = String::from_utf8(curl.output().unwrap().stdout).ok()?;
        let (body, status) = text.rsplit_once('\n')?;
        Some((status.parse().ok()?, serde_json::from_str(body).ok()?))
    }
}

/// Returns metadata for a cluster-scoped object that is deleted with the test's namespace.
fn owned_by_namespace(cluster: &Fixture, namespace: &str, name: &str) -> Value {
    let uid = &cluster.get(&["namespace", namespace]).unwrap()["metadata"]["uid"];
    json!({"name": name, "ownerReferences": [{"apiVersion": "v1", "kind": "Namespace", "name": namespace, "uid": uid}]})
}

#[test]
fn rbac_controls_reading_and_actions_on_the_web_page() {
    let Some(cluster) = Fixture::find("rbac_controls_reading_and_actions_on_the_web_page") else {
        return;
    };
    let namespace = Namespace::new(&cluster, NAME).unwrap();
    namespace.apply(&deployment(&cluster.postgres, "{}")).unwrap();
    let without_claims = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRole",
        "metadata": owned_by_namespace(&cluster, NAME, "e2e-mover"),
        "rules": [
            {"apiGroups": ["holdfast.dev"], "resources": ["clusters"], "verbs": ["operate"]},
            {"apiGroups": ["certificates.k8s.io"], "resources": ["certificatesigningrequests"], "verbs": ["create", "get"]},
        ],
    });
    namespace.apply(&without_claims.to_string()).unwrap();
    let roles = ["view", "holdfast-viewer", "e2e-mover", "holdfast-operator"];
    let [outsider, viewer, mover, operator] =
        roles.map(|role| User::with_role(&cluster, &namespace, role));
    rolled_out(&cluster, &namespace).unwrap();

    assert_eq!(User(&cluster, "nobody".into()).get("overview").0, 401);
    assert_eq!(outsider.get("overview").0, 403);
    assert_eq!(viewer.get("overview").0, 200);
    assert_eq!(viewer.get("session").1["may_operate"], false);

    assert!(viewer.get(&format!("pods/{NAME}/data")).1.to_string().contains("web-"));

    let volume_id = cluster.volume(NAME, "data").unwrap();
    let expand = json!({"action": "expand", "volume_id": volume_id, "size_bytes": 1 << 29});
    viewer.act(&expand, 403);
    // A volume with a claim is changed only for a user who may change that claim.
    assert!(mover.act(&expand, 409).to_string().contains("forbidden"));
    let revert = json!({"action": "revert", "volume_id": volume_id, "snapshot_id": volume_id, "undo_name": "undo"});
    assert!(mover.act(&revert, 409).to_string().contains("forbidden"));
    operator.act(&expand, 200);
    let storage = |claim| {
        cluster.get(&["pvc", claim, "-n", NAME]).unwrap()["spec"]["resources"]["requests"]["storage"]
            .clone()
    };
    assert_eq!(storage("data"), "512Mi");
    let message = format!(
        "system:serviceaccount:{NAME}:holdfast-operator requested to expand the volume to 512 MiB"
    );
    let recorded = poll(TIMEOUT, || {
        viewer.get("overview");
        viewer.get("journal").1.to_string().contains(&message).then_some(())
    });
    recorded.expect("an event names the user");

    let class = "holdfast-replicated";
    operator.act(&json!({"action": "claim", "namespace": NAME, "name": "more", "class": class, "size_bytes": 1 << 30}), 200);
    assert_eq!(storage("more"), "1Gi");

    let snapshot = json!({"action": "snapshot", "volume_id": volume_id, "name": "monday"});
    if cluster.get(&["volumesnapshotclasses"]).is_err() {
        operator.act(&snapshot, 409);
        return;
    }
    operator.act(&snapshot, 200);
    let ready = "--for=jsonpath={.status.readyToUse}=true";
    cluster
        .kubectl(&["wait", "volumesnapshot/monday", "-n", NAME, ready, KUBECTL_TIMEOUT])
        .unwrap();
    let is_named = poll(TIMEOUT, || {
        viewer.get("overview");
        let inventory = viewer.get("inventory").1;
        let mut snapshots = inventory["snapshots"].as_array()?.iter();
        snapshots.any(|snapshot| snapshot["label"] == format!("{NAME}/monday")).then_some(())
    });
    is_named.expect("the page shows the name of the VolumeSnapshot");
}
