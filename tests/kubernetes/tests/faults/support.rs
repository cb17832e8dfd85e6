//! Waits for what Holdfast reports to users.

use crate::everyday::operator::plugin;
use kubernetes::fixture::{Fixture, Namespace, SYSTEM};
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll};
use std::net::SocketAddr;

/// Waits for an Event with `reason` about `pod` whose text contains `part`.
pub fn event(cluster: &Fixture, namespace: &Namespace, pod: &str, reason: &str, part: &str) {
    let selector = format!("--field-selector=involvedObject.name={pod},reason={reason}");
    let found = poll(TIMEOUT, || {
        let events = cluster.kubectl(&["get", "events", "-n", &namespace.name, &selector]).ok()?;
        events.contains(part).then_some(())
    });
    assert!(found.is_some(), "pod {pod} has no Event {reason} with {part:?}");
}

/// What `holdfast why` prints.
pub fn why(cluster: &Fixture, name: &str) -> String {
    plugin(cluster, &format!("why {name}"))
}

/// Waits until the output of `holdfast why` contains `part`.
pub fn why_says(cluster: &Fixture, name: &str, part: &str) {
    let found = poll(TIMEOUT, || Some(why(cluster, name)).filter(|text| text.contains(part)));
    println!("{}", found.unwrap_or_else(|| panic!("no {part:?} in {}", why(cluster, name))));
}

/// The metrics of one `holdfast-web` pod, read from a node with the certificate in Prometheus' Secret.
pub fn metrics(cluster: &Fixture) -> Option<String> {
    let secret = cluster.get(&["secret/holdfast-metrics", "-n", SYSTEM]).ok()?;
    let label = "app.kubernetes.io/component=web";
    let pods = cluster.get(&["pods", "-n", SYSTEM, "-l", label]).ok()?;
    let address =
        SocketAddr::new(pods["items"][0]["status"]["podIP"].as_str()?.parse().ok()?, 7427);
    let mut curl = format!(
        "curl -s -m 20 --noproxy \\* --connect-to ::{address} https://metrics.holdfast.internal/metrics"
    );
    for (flag, key) in [("cacert", "ca.crt"), ("cert", "tls.crt"), ("key", "tls.key")] {
        curl += &format!(" --{flag} <(echo {} | base64 -d)", secret["data"][key]);
    }
    cluster.on_node(cluster.nodes().ok()?.first()?, &format!("bash -c '{curl}'"))
}

/// Replaces every pod of Holdfast, as an upgrade does.
pub fn update_all_pods(cluster: &Fixture) {
    for object in lab::kubernetes::WORKLOADS {
        cluster.kubectl(&["rollout", "restart", object, "-n", SYSTEM]).unwrap();
        cluster.kubectl(&["rollout", "status", object, "-n", SYSTEM, KUBECTL_TIMEOUT]).unwrap();
    }
    cluster.wait_healthy(TIMEOUT).unwrap();
}
