//! Looks at the cluster before anything is created: which classes can be measured without leaving a
//! volume behind, on which node, and whether their drivers have the space.

use super::failure::Failure;
use super::manifests::ACCESS_MODE;
use crate::connection::api::ApiType;
use crate::connection::kubectl::{Forbidden, Kubectl};
use crate::provisioning::{Request, is_static, largest_volume};
use crate::terminal::output::size;
use anyhow::{Context as _, Result, bail};
use health::kubernetes::{is_ready, taints};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, TopologySelectorTerm};
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};
use resources::meta::{label, name};

#[derive(Default)]
pub struct Survey {
    pub classes: Vec<StorageClass>,
    pub nodes: Vec<Node>,
    volumes: Vec<PersistentVolume>,
    capacities: Vec<CSIStorageCapacity>,
}

/// The objects of a kind without which a run is still possible.
async fn list_if_allowed<K: ApiType>(kubectl: &Kubectl, unchecked: &str) -> Result<Vec<K>> {
    match kubectl.all().query_list().await {
        Err(error) if error.is::<Forbidden>() => {
            eprintln!("You may not list {}, so {unchecked} is not checked.", K::resource());
            Ok(Vec::new())
        }
        listed => listed,
    }
}

impl Survey {
    pub async fn take(kubectl: &Kubectl) -> Result<Self> {
        let (classes, nodes, volumes, capacities) = tokio::try_join!(
            kubectl.all().query_list(),
            kubectl.all().query_list(),
            list_if_allowed(kubectl, "whether a claim would take an existing volume"),
            list_if_allowed(kubectl, "the free space of the classes"),
        )?;
        Ok(Self { classes, nodes, volumes, capacities })
    }

    pub fn class(&self, wanted: &str) -> Result<&StorageClass, Failure> {
        self.classes.iter().find(|class| name(*class) == wanted).ok_or_else(|| {
            let names = Vec::from_iter(self.classes.iter().map(name));
            Failure::new(
                "there is no such StorageClass",
                format!("The classes are: {}", names.join(", ")),
            )
        })
    }

    /// Fails if a claim of `class` would get a volume that is not created and deleted with it.
    pub fn check_disposable(&self, class: &StorageClass, claim_bytes: u64) -> Result<(), Failure> {
        let access_modes = &[ACCESS_MODE.to_owned()];
        let request = Request { class, bytes: claim_bytes, access_modes, is_block: false };
        let existing = self.volumes.iter().find(|volume| request.would_bind(volume));
        let cause = if is_static(class) || existing.is_some() {
            "its claim would take an existing PersistentVolume"
        } else if class.reclaim_policy.as_deref() == Some("Retain") {
            "its reclaimPolicy is Retain, so its volume would stay behind"
        } else {
            return Ok(());
        };
        let detail =
            existing.map(|volume| format!("PersistentVolume {} is available.", name(volume)));
        let reason = format!("{cause}; pass --allow-lasting-volumes to accept that");
        Err(Failure::new(reason, detail.unwrap_or_default()))
    }

    /// The node called `wanted`, or else the first untainted one that suits the most classes.
    pub fn choose_node(
        &self,
        wanted: Option<&str>,
        classes: &[&StorageClass],
        claim_bytes: u64,
    ) -> Result<&Node> {
        let usable = Vec::from_iter(self.nodes.iter().filter(|node| is_usable(node)));
        if let Some(wanted) = wanted {
            return usable.iter().copied().find(|node| name(*node) == wanted).with_context(|| {
                let names = Vec::from_iter(usable.iter().map(|node| name(*node)));
                format!(
                    "--node {wanted} is not a Linux node that is ready and schedulable; accepted: {}",
                    names.join(", ")
                )
            });
        }
        let untainted = usable
            .into_iter()
            .filter(|node| taints(node).iter().all(|taint| taint.effect == "PreferNoSchedule"));
        let best = untainted.min_by_key(|node| {
            classes.iter().filter(|class| !self.suits(node, class, claim_bytes)).count()
        });
        best.context("no node is ready, schedulable and without taints; choose one with --node")
    }

    fn suits(&self, node: &Node, class: &StorageClass, claim_bytes: u64) -> bool {
        let terms = class.allowed_topologies.as_deref().unwrap_or_default();
        let is_allowed = terms.is_empty() || terms.iter().any(|term| is_in_topology(node, term));
        let is_published = largest_volume(class, &self.capacities).is_some();
        is_allowed && self.free_bytes(node, class).map_or(!is_published, |free| free >= claim_bytes)
    }

    /// The capacity that the class's driver publishes for `node`, if it does.
    fn free_bytes(&self, node: &Node, class: &StorageClass) -> Option<u64> {
        largest_volume(class, self.capacities.iter().filter(|entry| is_reachable(entry, node)))
    }

    /// Fails if the driver publishes no capacity at all, which is also its answer for an invalid class.
    pub fn check_served(&self, node: &Node, class: &StorageClass) -> Result<(), Failure> {
        if self.free_bytes(node, class) == Some(0) {
            let reason = "its driver reports no capacity for the node, so it is full or cannot provision there";
            return Err(Failure::new(
                reason,
                "Check the parameters of the class, or pass another --node.",
            ));
        }
        Ok(())
    }

    /// Fails if a driver publishes that it has too little space on `node`.
    pub fn check_space(
        &self,
        node: &Node,
        classes: &[&StorageClass],
        claim_bytes: u64,
    ) -> Result<()> {
        for class in classes {
            let claims = classes.iter().filter(|other| name(**other) == name(*class)).count();
            let needed = claims as u64 * claim_bytes;
            if let Some(free) = self.free_bytes(node, class).filter(|free| *free < needed) {
                bail!(
                    "class {} has {} free for node {}, but the run needs {}. Leave the class out, or \
                     pass another --node or a lower --memory",
                    name(*class),
                    size(free),
                    name(node),
                    size(needed)
                );
            }
        }
        Ok(())
    }
}

fn is_usable(node: &Node) -> bool {
    let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
    is_ready(node) && !is_cordoned && label(node, "kubernetes.io/os").is_none_or(|os| os == "linux")
}

fn is_in_topology(node: &Node, term: &TopologySelectorTerm) -> bool {
    term.match_label_expressions.iter().flatten().all(|required| {
        label(node, &required.key)
            .is_some_and(|own| required.values.iter().any(|value| value == own))
    })
}

/// The provisioner sidecar selects nodes only by `matchLabels`.
fn is_reachable(entry: &CSIStorageCapacity, node: &Node) -> bool {
    entry.node_topology.as_ref().is_some_and(|selector| {
        selector.match_labels.iter().flatten().all(|(key, value)| label(node, key) == Some(value))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::decode;
    use serde_json::json;

    const GIB: u64 = 1 << 30;

    fn class(provisioner: &str, policy: &str) -> StorageClass {
        decode(
            json!({ "metadata": { "name": "a" }, "provisioner": provisioner, "reclaimPolicy": policy }),
        )
    }

    #[test]
    fn class_whose_volume_would_last_is_skipped() {
        let mut survey = Survey::default();
        assert_eq!(survey.check_disposable(&class("csi", "Delete"), GIB), Ok(()));
        assert!(survey.check_disposable(&class("csi", "Retain"), GIB).is_err());
        assert!(
            survey.check_disposable(&class("kubernetes.io/no-provisioner", "Delete"), GIB).is_err()
        );
        let spec = json!({ "storageClassName": "a", "capacity": { "storage": "1Gi" }, "accessModes": [ACCESS_MODE] });
        survey.volumes.push(decode(json!({ "spec": spec })));
        assert!(survey.check_disposable(&class("csi", "Delete"), GIB).is_err());
        assert_eq!(survey.check_disposable(&class("csi", "Delete"), 2 * GIB), Ok(()));
    }

    #[test]
    fn node_with_space_is_chosen_and_too_little_is_refused() -> Result<()> {
        let mut survey = Survey::default();
        for (node, capacity) in [("n1", "1Gi"), ("n2", "3Gi")] {
            survey.nodes.push(decode(json!({
                "metadata": { "name": node, "labels": { "host": node } },
                "status": { "conditions": [{ "type": "Ready", "status": "True" }] },
            })));
            survey.capacities.push(decode(json!({
                "storageClassName": "a",
                "capacity": capacity,
                "nodeTopology": { "matchLabels": { "host": node } },
            })));
        }
        let class = class("csi", "Delete");
        let node = survey.choose_node(None, &[&class], 2 * GIB)?;
        assert_eq!(name(node), "n2");
        survey.check_space(node, &[&class], 2 * GIB)?;
        let error = survey.check_space(node, &[&class, &class], 2 * GIB).expect_err("4 GiB");
        assert!(
            error.to_string().contains("3 GiB free for node n2, but the run needs 4 GiB"),
            "{error}"
        );
        assert!(survey.choose_node(Some("n3"), &[&class], GIB).is_err());
        Ok(())
    }
}
