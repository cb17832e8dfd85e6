//! Evaluates node selectors and required node affinities, as the scheduler does.

use k8s_openapi::api::core::v1::{
    NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume, Pod, PodSpec,
};
use std::collections::BTreeMap;

/// Annotation on a pinned pod. Its value is the node's name.
pub const PINNED_NODE: &str = "holdfast.dev/pinned-node";

/// The nodes to which a pod or a PersistentVolume is restricted. The default allows all.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AllowedNodes {
    name: Option<String>,
    labels: BTreeMap<String, String>,
    required: Option<NodeSelector>,
}

// A `NodeSelector` consists of strings only.
impl Eq for AllowedNodes {}

impl AllowedNodes {
    /// Allows only the node with this name.
    pub fn only(name: &str) -> Self {
        Self { name: Some(name.to_owned()), ..Self::default() }
    }

    /// The nodes that match a pod's node selector and required affinity.
    pub fn of(spec: &PodSpec) -> Self {
        let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
        let required = affinity.and_then(|affinity| {
            affinity.required_during_scheduling_ignored_during_execution.clone()
        });
        Self { name: None, labels: spec.node_selector.clone().unwrap_or_default(), required }
    }

    /// The nodes on which another pod from the same template could run.
    pub(crate) fn of_replacement(pod: &Pod) -> Self {
        let mut pod = pod.clone();
        unpin(&mut pod);
        let Some(spec) = &pod.spec else { return Self::default() };
        let named = spec.node_name.as_deref().filter(|_| names_its_node(&pod));
        named.map_or_else(|| Self::of(spec), Self::only)
    }

    pub(crate) fn of_volume(volume: &PersistentVolume) -> Self {
        let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
        Self {
            required: affinity.and_then(|affinity| affinity.required.clone()),
            ..Self::default()
        }
    }

    /// Whether the node with this name and these labels is allowed.
    pub fn contains(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        self.name.as_ref().is_none_or(|only| only == name)
            && self.labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            && self.required.as_ref().is_none_or(|required| {
                required.node_selector_terms.iter().any(|term| matches(term, name, labels))
            })
    }
}

/// Whether the node meets all requirements of `term`. An empty term matches no node.
fn matches(term: &NodeSelectorTerm, name: &str, labels: &BTreeMap<String, String>) -> bool {
    let expressions = term.match_expressions.as_deref().unwrap_or_default();
    let fields = term.match_fields.as_deref().unwrap_or_default();
    let label = |requirement: &NodeSelectorRequirement| {
        holds(requirement, labels.get(&requirement.key).map(String::as_str))
    };
    let field = |requirement: &NodeSelectorRequirement| {
        let value = if requirement.key == "metadata.name" { Some(name) } else { None };
        holds(requirement, value)
    };
    !(expressions.is_empty() && fields.is_empty())
        && expressions.iter().all(label)
        && fields.iter().all(field)
}

fn holds(requirement: &NodeSelectorRequirement, value: Option<&str>) -> bool {
    let values = requirement.values.as_deref().unwrap_or_default();
    let among = value.is_some_and(|value| values.iter().any(|one| one == value));
    let compared = || Some((value?.parse::<i64>().ok()?, values.first()?.parse::<i64>().ok()?));
    match requirement.operator.as_str() {
        "In" => among,
        "NotIn" => !among,
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => compared().is_some_and(|(is, bound)| is > bound),
        "Lt" => compared().is_some_and(|(is, bound)| is < bound),
        _ => false,
    }
}

/// Whether the pod's template sets `nodeName`, which its replacement would have too. The
/// scheduler's binding does not appear in `managedFields`.
pub fn names_its_node(pod: &Pod) -> bool {
    let makers = pod.metadata.managed_fields.iter().flatten().filter(|by| by.subresource.is_none());
    makers
        .filter_map(|by| by.fields_v1.as_ref())
        .any(|fields| fields.0["f:spec"]["f:nodeName"].is_object())
}

/// Removes the pin that the admission webhook added to the pod, and returns the node's name.
pub fn unpin(pod: &mut Pod) -> Option<String> {
    let node = pod.metadata.annotations.as_ref()?.get(PINNED_NODE)?.clone();
    let affinity = pod.spec.as_mut()?.affinity.as_mut()?.node_affinity.as_mut()?;
    let required = &mut affinity.required_during_scheduling_ignored_during_execution;
    let terms = &mut required.as_mut()?.node_selector_terms;
    let ours = |field: &NodeSelectorRequirement| {
        field.key == "metadata.name"
            && field.values.as_deref() == Some(core::slice::from_ref(&node))
    };
    for term in &mut *terms {
        let fields = term.match_fields.as_mut()?;
        let last = fields.iter().rposition(ours)?;
        fields.remove(last);
    }
    terms.retain(|term| {
        let some = |list: &Option<Vec<_>>| list.as_ref().is_some_and(|list| !list.is_empty());
        some(&term.match_fields) || some(&term.match_expressions)
    });
    if terms.is_empty() {
        *required = None;
    }
    Some(node)
}
