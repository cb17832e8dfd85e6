//! Checks a pod against a node's taints and labels, as the scheduler does. Resources are not
//! considered.

use k8s::{AllowedNodes, NodeView, TaintView};
use k8s_openapi::api::core::v1::{PodSpec, Toleration};

/// A pod that tolerates this taint can be scheduled on a cordoned node.
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// Whether the pod tolerates the taints and any cordon of node `name`, and its node selector and
/// required affinity match the node.
pub fn fits(spec: &PodSpec, name: &str, node: &NodeView) -> bool {
    let tolerations = spec.tolerations.as_deref().unwrap_or_default();
    let cordon = TaintView {
        key: UNSCHEDULABLE.to_owned(),
        value: String::new(),
        effect: "NoSchedule".to_owned(),
    };
    let is_tolerated =
        |taint: &TaintView| tolerations.iter().any(|toleration| tolerates(toleration, taint));
    if node.cordoned && !is_tolerated(&cordon) {
        return false;
    }
    node.taints.iter().all(is_tolerated) && AllowedNodes::of(spec).contains(name, &node.labels)
}

fn tolerates(toleration: &Toleration, taint: &TaintView) -> bool {
    let same = |asked: &Option<String>, is: &str| {
        asked.as_deref().is_none_or(|asked| asked.is_empty() || asked == is)
    };
    let exists = toleration.operator.as_deref() == Some("Exists");
    same(&toleration.effect, &taint.effect)
        && match toleration.key.as_deref().unwrap_or_default() {
            "" => exists,
            key if key != taint.key => false,
            _ => exists || toleration.value.as_deref().unwrap_or_default() == taint.value,
        }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use k8s_openapi::api::core::v1::Node;
    use serde_json::{Value, json};

    /// Each row is a pod spec, a node spec, and whether the pod fits.
    #[test]
    fn fit_follows_the_schedulers_rules() {
        let needs = |terms: Value| {
            let required = json!({ "nodeSelectorTerms": terms });
            json!({ "affinity": { "nodeAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": required } } })
        };
        let term = |key: &str, operator: &str, values: &[&str]| json!([{ "matchExpressions": [{ "key": key, "operator": operator, "values": values }] }]);
        let named = |name: &str| json!([{ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [name] }] }]);
        let taint =
            |effect: &str| json!({ "taints": [{ "key": "a", "value": "b", "effect": effect }] });
        let tolerates = |toleration: Value| json!({ "tolerations": [toleration] });
        let any = json!({});
        let cordoned = json!({ "unschedulable": true });
        let rows = [
            (any.clone(), any.clone(), true),
            (any.clone(), cordoned.clone(), false),
            (tolerates(json!({ "operator": "Exists" })), cordoned.clone(), true),
            (tolerates(json!({ "key": UNSCHEDULABLE, "operator": "Exists" })), cordoned, true),
            (any.clone(), taint("NoSchedule"), false),
            (any.clone(), taint("NoExecute"), false),
            (any.clone(), taint("PreferNoSchedule"), true),
            (tolerates(json!({ "key": "a", "value": "b" })), taint("NoSchedule"), true),
            (tolerates(json!({ "key": "a", "value": "c" })), taint("NoSchedule"), false),
            (tolerates(json!({ "key": "a", "operator": "Exists" })), taint("NoExecute"), true),
            (
                tolerates(json!({ "key": "a", "operator": "Exists", "effect": "NoSchedule" })),
                taint("NoExecute"),
                false,
            ),
            (json!({ "nodeSelector": { "disk": "ssd" } }), any.clone(), true),
            (json!({ "nodeSelector": { "disk": "hdd" } }), any.clone(), false),
            (needs(term("disk", "In", &["hdd", "ssd"])), any.clone(), true),
            (needs(term("disk", "NotIn", &["ssd"])), any.clone(), false),
            (needs(term("gpu", "NotIn", &["ssd"])), any.clone(), true),
            (needs(term("gpu", "Exists", &[])), any.clone(), false),
            (needs(term("gpu", "DoesNotExist", &[])), any.clone(), true),
            (needs(term("cores", "Gt", &["4"])), any.clone(), true),
            (needs(term("cores", "Lt", &["4"])), any.clone(), false),
            (needs(named("n1")), any.clone(), true),
            (needs(named("n2")), any.clone(), false),
            (needs(json!([{}])), any, false),
        ];
        for (spec, node, expected) in rows {
            let mut wanted_spec = spec.clone();
            wanted_spec["containers"] = json!([]);
            let pod: PodSpec = serde_json::from_value(wanted_spec).unwrap();
            let object = json!({
                "metadata": { "name": "n1", "labels": { "disk": "ssd", "cores": "8" } }, "spec": node });
            let view = NodeView::from(&serde_json::from_value::<Node>(object).unwrap());
            assert_eq!(fits(&pod, "n1", &view), expected, "{spec} on {node}");
        }
    }
}
