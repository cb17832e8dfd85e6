//! Certificates come to a cluster that had none, are renewed, lose their authority, and end.

use kubernetes::bed::{Bed, Namespace, SYSTEM, now};
use kubernetes::poll;
use kubernetes::postgres::{Postgres, Wanted};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(240);
const NODES: &str = "daemonset/holdfast-node";
const CONTROLLERS: &str = "deployment/holdfast-controller";
const REGISTRY: &str = "configmap/holdfast-registry";
const SECRET: &str = "secret/holdfast-authority";

fn system(bed: &Bed, arguments: &[&str]) {
    bed.kubectl(&[arguments, &["-n", SYSTEM]].concat()).unwrap();
}

fn patch(bed: &Bed, object: &str, patch: &Value) {
    system(bed, &["patch", object, "-p", &patch.to_string()]);
}

fn restart_all_nodes(bed: &Bed) {
    system(bed, &["delete", "pods", "-l", "app.kubernetes.io/component=node"]);
}

fn rolled_out(bed: &Bed) {
    for object in [NODES, CONTROLLERS] {
        system(bed, &["rollout", "status", object, "--timeout=300s"]);
    }
}

/// Waits until all nodes accept this and are `so`, in the words of `holdfast cluster status`; returns what one says.
fn all(bed: &Bed, accepts: &str, so: impl Fn(&Value) -> bool) -> Value {
    let (node, begun) = (bed.nodes().unwrap().remove(0), now());
    let found = poll(PATIENCE, || {
        let ports =
            bed.holdfast(&node, &["--timeout", "5", "cluster", "status"]).ok()?["ports"].take();
        let all = ports.as_object()?.values().all(|it| it["accepts"] == accepts && so(it));
        all.then(|| ports[&node].clone())
    });
    println!("after {:.0} s: {found:?}", now() - begun);
    found.expect(accepts)
}

fn ends(node: &Value) -> f64 {
    node["ends_unix_seconds"].as_f64().unwrap()
}

/// What is in Prometheus' Secret now reads the metrics of a controller.
fn metrics_are_read(bed: &Bed) {
    let node = bed.nodes().unwrap().remove(0);
    let read = poll(PATIENCE, || {
        let secret = bed.get(&["secret/holdfast-metrics", "-n", SYSTEM]).ok()?;
        let label = "app.kubernetes.io/component=controller";
        let pods = bed.get(&["pods", "-n", SYSTEM, "-l", label]).ok()?;
        let address =
            SocketAddr::new(pods["items"][0]["status"]["podIP"].as_str()?.parse().ok()?, 7427);
        let mut curl = format!(
            "curl -s -m 20 --noproxy \\* --connect-to ::{address} https://metrics.holdfast.internal/metrics"
        );
        for (flag, key) in [("cacert", "ca.crt"), ("cert", "tls.crt"), ("key", "tls.key")] {
            curl += &format!(" --{flag} <(echo {} | base64 -d)", secret["data"][key]);
        }
        let said = bed.on_node(&node, &format!("bash -c '{curl}'"));
        // A cluster of one's own may have no way onto its nodes.
        said.is_none_or(|said| said.contains("holdfast_cluster_up 1")).then_some(())
    });
    read.expect("metrics, with the Secret's certificate");
}

/// A database commits while `what` happens, without an error and in the same pod.
fn under_load(postgres: &Postgres, what: impl FnOnce() + Send) {
    postgres.sql(0, "create table kept (n int)").unwrap();
    let before = postgres.pod(0).unwrap();
    std::thread::scope(|scope| {
        let happening = scope.spawn(what);
        while !happening.is_finished() {
            postgres.sql(0, "insert into kept values (1); select pg_sleep(1)").unwrap();
        }
    });
    let after = postgres.pod(0).unwrap();
    assert_eq!(after["metadata"]["uid"], before["metadata"]["uid"], "the same pod");
    assert_eq!(after["status"]["containerStatuses"][0]["restartCount"], 0);
}

/// Leaves the nodes and the controllers as a version without certificates had them.
fn take_certificates_away(bed: &Bed) {
    let pod = |spec: Value| json!({"spec": {"template": {"spec": spec}}});
    let forget = "cd /var/lib/holdfast && rm -f credentials.pem* && c=$(<replicator.toml) && echo \"${c/credentials =/#}\" >replicator.toml";
    let nodes = json!({
        "initContainers": [{"name": "join", "image": bed.postgres, "command": ["bash", "-c", forget], "securityContext": {"runAsUser": 0}}],
        "containers": [
            {"name": "certificates", "$patch": "delete"},
            {"name": "replicator", "env": [{"name": "HOLDFAST_CREDENTIALS", "$patch": "delete"}]},
        ],
    });
    let mut found = bed.get(&[CONTROLLERS, "-n", SYSTEM]).unwrap();
    let mut command = found["spec"]["template"]["spec"]["containers"][0]["command"].take();
    command.as_array_mut().unwrap().retain(|word| !word.to_string().contains("--authority"));
    patch(
        bed,
        CONTROLLERS,
        &pod(json!({"containers": [{"name": "csi-controller", "command": command}]})),
    );
    patch(bed, NODES, &pod(nodes));
    restart_all_nodes(bed);
    rolled_out(bed);
    all(bed, "plain text", |_| true);
    system(bed, &["delete", SECRET]);
}

#[test]
fn a_rolling_update_takes_over_a_cluster_without_certificates() {
    let Some(bed) = Bed::with_faults("a_rolling_update_takes_over_a_cluster_without_certificates")
    else {
        return;
    };
    bed.well(PATIENCE).unwrap();
    take_certificates_away(&bed);
    bed.well(PATIENCE).unwrap();
    let namespace = Namespace::new(&bed, "holdfast-e2e-takeover").unwrap();
    let postgres = Postgres::start(&bed, &namespace, &Wanted::default()).unwrap();
    under_load(&postgres, || {
        for object in [CONTROLLERS, NODES] {
            system(&bed, &["rollout", "undo", object]);
        }
        rolled_out(&bed);
        all(&bed, "TLS only", |_| true);
    });
    let over =
        || bed.get(&[SECRET, "-n", SYSTEM]).ok()?["data"]["takeover"].is_null().then_some(());
    poll(PATIENCE, over).expect("the controllers speak no plain text any more");
    bed.well(PATIENCE).unwrap();
}

#[test]
fn the_secret_and_the_registry_are_lost_and_all_certificates_end() {
    let Some(bed) =
        Bed::with_faults("the_secret_and_the_registry_are_lost_and_all_certificates_end")
    else {
        return;
    };
    bed.well(PATIENCE).unwrap();
    let namespace = Namespace::new(&bed, "holdfast-e2e-authority").unwrap();
    let postgres = Postgres::start(&bed, &namespace, &Wanted::default()).unwrap();
    let registry = bed.get(&[REGISTRY, "-n", SYSTEM]).unwrap();
    under_load(&postgres, || {
        let first = all(&bed, "TLS only", |_| true);
        system(&bed, &["delete", REGISTRY, SECRET]);
        let second = all(&bed, "TLS only", |node| node["authority"] != first["authority"]);
        metrics_are_read(&bed);
        patch(
            &bed,
            SECRET,
            &json!({"data": {"authority.pem": null}, "stringData": {"lifetime-seconds": "60"}}),
        );
        all(&bed, "TLS only", |node| node["authority"] != second["authority"]);
        let latest = now() + 60.0;
        all(&bed, "TLS only", |node| (latest..latest + 3600.0).contains(&ends(node)));
    });
    let rows = postgres.sql(0, "select count(*) from kept").unwrap();

    let controllers =
        bed.get(&[CONTROLLERS, "-n", SYSTEM]).unwrap()["spec"]["replicas"].to_string();
    system(&bed, &["scale", CONTROLLERS, "--replicas=0"]);
    system(&bed, &["delete", "pods", "-l", "app.kubernetes.io/component=controller"]);
    // Until the last certificate that they can have signed is over. Connections that stand do not care.
    std::thread::sleep(Duration::from_secs(61));
    postgres.sql(0, "update kept set n = 2").unwrap();
    postgres.scale(0).unwrap();
    restart_all_nodes(&bed);
    patch(&bed, SECRET, &json!({"data": {"lifetime-seconds": null}}));
    system(&bed, &["scale", CONTROLLERS, "--replicas", &controllers]);
    all(&bed, "TLS only", |node| ends(node) > now() + 86_400.0);
    postgres.scale(1).unwrap();
    assert_eq!(postgres.sql(0, "select count(*) from kept where n = 2").unwrap(), rows);
    rolled_out(&bed);
    // One that was made again leaves a gap in the numbers, which later scenarios do not expect.
    patch(&bed, REGISTRY, &json!({"data": registry["data"]}));
    bed.well(PATIENCE).unwrap();
}
