//! Waits for what Holdfast reports to users.

use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::{TIMEOUT, poll};
use std::process::Command;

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
    let directory = cluster.program().parent().unwrap().display();
    let script = format!("PATH={directory}:$PATH; kubectl holdfast why {name} 2>&1");
    String::from_utf8(Command::new("sh").args(["-c", &script]).output().unwrap().stdout).unwrap()
}

/// Waits until the output of `holdfast why` contains `part`.
pub fn why_says(cluster: &Fixture, name: &str, part: &str) {
    let found = poll(TIMEOUT, || Some(why(cluster, name)).filter(|text| text.contains(part)));
    println!("{}", found.unwrap_or_else(|| panic!("no {part:?} in {}", why(cluster, name))));
}
