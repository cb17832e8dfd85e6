//! Pods belong to their data: ordinary rollouts end, and nothing is held on a node that it cannot have.

use kubernetes::bed::{Bed, Namespace};
use kubernetes::deployment::{deployment, pods, rolled_out};
use kubernetes::poll;
use serde_json::Value;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(120);
/// Pods that are made until one was given its place. The API server waits one second for that, which a busy machine misses.
const TRIES: usize = 5;

fn delete(namespace: &Namespace, pod: &Value) {
    let name = pod["metadata"]["name"].as_str().unwrap();
    namespace.delete_pod(name).unwrap();
}

fn goes_to(pod: &Value) -> &Value {
    &pod["metadata"]["annotations"]["holdfast.dev/goes-to"]
}

#[test]
fn a_rollout_ends_on_the_node_that_has_the_volume() {
    let Some(bed) = Bed::find("a_rollout_ends_on_the_node_that_has_the_volume") else { return };
    let namespace = Namespace::new(&bed, "holdfast-e2e-rollout").unwrap();
    namespace.apply(&deployment(&bed.postgres, "{}")).unwrap();
    rolled_out(&bed, &namespace).unwrap();
    let node = pods(&bed, &namespace).unwrap()[0]["spec"]["nodeName"].clone();
    // No pod is sent to a node that is cordoned.
    let _none = bed.cordons();
    for _ in 0..3 {
        bed.kubectl(&["rollout", "restart", "deployment/web", "-n", &namespace.name]).unwrap();
        rolled_out(&bed, &namespace).unwrap();
        let now = pods(&bed, &namespace).unwrap().pop().unwrap();
        assert_eq!(now["spec"]["nodeName"], node);
        assert_eq!(*goes_to(&now), node);
    }
}

/// The new pod cannot run where the old one is. It waits for the volume, and gets it before any successor of the old pod.
#[test]
fn a_deployment_moves_to_the_node_that_it_selects_once_its_old_pod_is_deleted() {
    let test = "a_deployment_moves_to_the_node_that_it_selects_once_its_old_pod_is_deleted";
    let Some(bed) = Bed::find(test) else { return };
    let namespace = Namespace::new(&bed, "holdfast-e2e-select").unwrap();
    let nodes = bed.nodes().unwrap();
    let on = |node: &str| format!("{{kubernetes.io/hostname: {node}}}");
    namespace.apply(&deployment(&bed.postgres, &on(&nodes[0]))).unwrap();
    rolled_out(&bed, &namespace).unwrap();
    namespace.apply(&deployment(&bed.postgres, &on(&nodes[1]))).unwrap();
    // The pod on a node, and whether it runs.
    let at = |node: &str| {
        let pod =
            pods(&bed, &namespace).ok()?.into_iter().find(|pod| pod["spec"]["nodeName"] == node)?;
        Some((pod["status"]["phase"] == "Running", pod))
    };
    poll(PATIENCE, || at(&nodes[1])).expect("the new pod goes where it wants to be");
    let moved = (0..TRIES).any(|_| {
        let (_, old) = at(&nodes[0]).unwrap();
        assert!(goes_to(&old).is_null(), "a successor was sent to {}", goes_to(&old));
        delete(&namespace, &old);
        let runs = |node: &&String| at(node).is_some_and(|(runs, _)| runs);
        let winner = poll(PATIENCE, || nodes[..2].iter().find(runs));
        *winner.expect("somebody gets the volume") == nodes[1]
    });
    assert!(moved, "{TRIES} successors of the old pod took the volume");
    rolled_out(&bed, &namespace).unwrap();
    let now = pods(&bed, &namespace).unwrap().pop().unwrap();
    assert_eq!(now["spec"]["nodeName"], nodes[1].as_str());
}

/// Nobody sent the new pod to its volume, whose node was cordoned just then. The old pod stays until the new one is ready.
#[test]
fn a_rollout_ends_although_its_new_pod_went_to_another_node() {
    let test = "a_rollout_ends_although_its_new_pod_went_to_another_node";
    let Some(bed) = Bed::find(test) else { return };
    let namespace = Namespace::new(&bed, "holdfast-e2e-astray").unwrap();
    namespace.apply(&deployment(&bed.postgres, "{}")).unwrap();
    rolled_out(&bed, &namespace).unwrap();
    let node = pods(&bed, &namespace).unwrap()[0]["spec"]["nodeName"].as_str().unwrap().to_owned();
    let mut cordons = bed.cordons();
    cordons.add(&node).unwrap();
    // A controller may not have heard of the cordon yet: it binds the pod, and makes it anew then.
    bed.kubectl(&["rollout", "restart", "deployment/web", "-n", &namespace.name]).unwrap();
    poll(PATIENCE, || {
        let pods = pods(&bed, &namespace).ok()?;
        let mut nodes = pods.iter().filter_map(|pod| pod["spec"]["nodeName"].as_str());
        nodes.any(|other| other != node).then_some(())
    })
    .expect("the new pod is on another node");
    cordons.lift();
    rolled_out(&bed, &namespace).unwrap();
    assert_eq!(pods(&bed, &namespace).unwrap().pop().unwrap()["spec"]["nodeName"], node.as_str());
}

/// A pod that waits for room beside the user of its volume is let go when that is gone.
#[test]
fn a_pod_that_waits_for_a_node_in_vain_is_made_anew() {
    let test = "a_pod_that_waits_for_a_node_in_vain_is_made_anew";
    let Some(bed) = Bed::find(test) else { return };
    let namespace = Namespace::new(&bed, "holdfast-e2e-wait").unwrap();
    namespace.apply(&deployment(&bed.postgres, "{}")).unwrap();
    rolled_out(&bed, &namespace).unwrap();
    let old = pods(&bed, &namespace).unwrap().pop().unwrap();
    let node = old["spec"]["nodeName"].as_str().unwrap().to_owned();
    // No node has so much: the new pod is bound to its node, and waits.
    let asks = |cpu: &str| {
        let cpu = format!("--requests=cpu={cpu}");
        bed.kubectl(&["set", "resources", "deployment/web", "-n", &namespace.name, &cpu]).unwrap();
    };
    let mut cordons = bed.cordons();
    asks("1000");
    let waits = (0..TRIES).find_map(|_| {
        let unplaced = |pod: &Value| pod["spec"]["nodeName"].is_null();
        let new = poll(PATIENCE, || pods(&bed, &namespace).ok()?.into_iter().find(unplaced));
        let new = new.expect("a new pod is made");
        if goes_to(&new).is_null() {
            delete(&namespace, &new);
            return None;
        }
        Some(new)
    });
    let waits = waits.expect("the new pod waits for the node of its volume");
    assert_eq!(goes_to(&waits), node.as_str());
    cordons.add(&node).unwrap();
    poll(PATIENCE, || {
        let pods = pods(&bed, &namespace).ok()?;
        let newest = pods.last()?;
        let free = goes_to(newest).is_null();
        (free && newest["metadata"]["uid"] != waits["metadata"]["uid"]).then_some(())
    })
    .expect("another one is made, which may go anywhere");
    asks("1m");
    delete(&namespace, &old);
    rolled_out(&bed, &namespace).unwrap();
    assert_ne!(pods(&bed, &namespace).unwrap().pop().unwrap()["spec"]["nodeName"], node.as_str());
}
