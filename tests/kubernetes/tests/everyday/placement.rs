//! Pods are placed with their volumes: rollouts complete, and no pod stays pinned to a node on
//! which it cannot run.
//!
//! The API server waits only one second for the webhook, which a busy machine can miss many times in
//! a row. So the scenarios create pods until the webhook has placed one.

use kubernetes::deployment::{deployment, pods, rolled_out};
use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::{TIMEOUT, poll};
use serde_json::Value;

fn delete(namespace: &Namespace, pod: &Value) {
    let name = pod["metadata"]["name"].as_str().unwrap();
    namespace.delete_pod(name).unwrap();
}

fn pinned_node(pod: &Value) -> &Value {
    &pod["metadata"]["annotations"]["holdfast.dev/pinned-node"]
}

#[test]
fn rollout_completes_on_the_attached_node() {
    let Some(cluster) = Fixture::find("rollout_completes_on_the_attached_node") else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-rollout").unwrap();
    namespace.apply(&deployment(&cluster.postgres, "{}")).unwrap();
    rolled_out(&cluster, &namespace).unwrap();
    let node = pods(&cluster, &namespace).unwrap()[0]["spec"]["nodeName"].clone();
    // The webhook does not send pods to a cordoned node, so keep other scenarios from cordoning.
    let _none = cluster.cordons();
    let roll_out = || {
        cluster.kubectl(&["rollout", "restart", "deployment/web", "-n", &namespace.name]).unwrap();
        rolled_out(&cluster, &namespace).unwrap();
        let now = pods(&cluster, &namespace).unwrap().pop().unwrap();
        // If the webhook timed out, the rollout must still end on the right node.
        assert_eq!(now["spec"]["nodeName"], node);
        pinned_node(&now).as_str().map(String::from)
    };
    for _ in 0..3 {
        let pinned = poll(TIMEOUT, roll_out).expect("the webhook places a pod");
        assert_eq!(node, pinned);
    }
}

/// The new pod cannot run on the old pod's node. It waits for the volume, and gets it before any
/// replacement of the old pod does.
#[test]
fn deployment_moves_to_selected_node_once_old_pod_is_deleted() {
    let test = "deployment_moves_to_selected_node_once_old_pod_is_deleted";
    let Some(cluster) = Fixture::find(test) else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-select").unwrap();
    let nodes = cluster.nodes().unwrap();
    let on = |node: &str| format!("{{kubernetes.io/hostname: {node}}}");
    namespace.apply(&deployment(&cluster.postgres, &on(&nodes[0]))).unwrap();
    rolled_out(&cluster, &namespace).unwrap();
    namespace.apply(&deployment(&cluster.postgres, &on(&nodes[1]))).unwrap();
    // Returns whether the pod on a node is running, and the pod.
    let at = |node: &str| {
        let pod = pods(&cluster, &namespace)
            .ok()?
            .into_iter()
            .find(|pod| pod["spec"]["nodeName"] == node)?;
        Some((pod["status"]["phase"] == "Running", pod))
    };
    poll(TIMEOUT, || at(&nodes[1])).expect("the new pod is scheduled on the selected node");
    let mut sent_back = 0;
    let moved = poll(TIMEOUT, || {
        let (_, old) = at(&nodes[0]).unwrap();
        // The webhook's cache may not show the deletion yet, but that is rare.
        if !pinned_node(&old).is_null() {
            sent_back += 1;
        }
        assert!(sent_back < 3, "three successors were sent to {}", pinned_node(&old));
        delete(&namespace, &old);
        let runs = |node: &&String| at(node).is_some_and(|(runs, _)| runs);
        let winner = poll(TIMEOUT, || nodes[..2].iter().find(runs));
        let winner = winner.expect("one of the pods gets the volume");
        (*winner == nodes[1]).then_some(())
    });
    moved.expect("the new pod gets the volume before a successor of the old one");
    rolled_out(&cluster, &namespace).unwrap();
    let now = pods(&cluster, &namespace).unwrap().pop().unwrap();
    assert_eq!(now["spec"]["nodeName"], nodes[1].as_str());
}

/// The new pod is not sent to its volume's node, which is cordoned at that moment. The old pod
/// stays until the new one is ready.
#[test]
fn rollout_completes_although_new_pod_was_scheduled_elsewhere() {
    let test = "rollout_completes_although_new_pod_was_scheduled_elsewhere";
    let Some(cluster) = Fixture::find(test) else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-astray").unwrap();
    namespace.apply(&deployment(&cluster.postgres, "{}")).unwrap();
    rolled_out(&cluster, &namespace).unwrap();
    let node =
        pods(&cluster, &namespace).unwrap()[0]["spec"]["nodeName"].as_str().unwrap().to_owned();
    let mut cordons = cluster.cordons();
    cordons.add(&node).unwrap();
    // A controller may not have seen the cordon yet. It then pins the pod, and recreates it later.
    cluster.kubectl(&["rollout", "restart", "deployment/web", "-n", &namespace.name]).unwrap();
    poll(TIMEOUT, || {
        let pods = pods(&cluster, &namespace).ok()?;
        let mut nodes = pods.iter().filter_map(|pod| pod["spec"]["nodeName"].as_str());
        nodes.any(|other| other != node).then_some(())
    })
    .expect("the new pod is on another node");
    cordons.lift();
    rolled_out(&cluster, &namespace).unwrap();
    assert_eq!(
        pods(&cluster, &namespace).unwrap().pop().unwrap()["spec"]["nodeName"],
        node.as_str()
    );
}

/// A pod that is pinned to its volume's node but cannot be scheduled there is recreated without the
/// pin once that node is cordoned.
#[test]
fn pod_pinned_to_unschedulable_node_is_recreated() {
    let test = "pod_pinned_to_unschedulable_node_is_recreated";
    let Some(cluster) = Fixture::find(test) else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-wait").unwrap();
    namespace.apply(&deployment(&cluster.postgres, "{}")).unwrap();
    rolled_out(&cluster, &namespace).unwrap();
    let old = pods(&cluster, &namespace).unwrap().pop().unwrap();
    let node = old["spec"]["nodeName"].as_str().unwrap().to_owned();
    // No node has 1000 CPUs, so the new pod is pinned to its volume's node and stays pending.
    let request_cpu = |cpu: &str| {
        let cpu = format!("--requests=cpu={cpu}");
        cluster
            .kubectl(&["set", "resources", "deployment/web", "-n", &namespace.name, &cpu])
            .unwrap();
    };
    let mut cordons = cluster.cordons();
    request_cpu("1000");
    let waits = poll(TIMEOUT, || {
        let unplaced = |pod: &Value| pod["spec"]["nodeName"].is_null();
        let new = pods(&cluster, &namespace).ok()?.into_iter().find(unplaced)?;
        if pinned_node(&new).is_null() {
            delete(&namespace, &new);
            return None;
        }
        Some(new)
    });
    let waits = waits.expect("the new pod waits for the node of its volume");
    assert_eq!(pinned_node(&waits), node.as_str());
    cordons.add(&node).unwrap();
    poll(TIMEOUT, || {
        let pods = pods(&cluster, &namespace).ok()?;
        let newest = pods.last()?;
        let free = pinned_node(newest).is_null();
        (free && newest["metadata"]["uid"] != waits["metadata"]["uid"]).then_some(())
    })
    .expect("the pod is recreated without a pin");
    request_cpu("1m");
    delete(&namespace, &old);
    rolled_out(&cluster, &namespace).unwrap();
    assert_ne!(
        pods(&cluster, &namespace).unwrap().pop().unwrap()["spec"]["nodeName"],
        node.as_str()
    );
}
