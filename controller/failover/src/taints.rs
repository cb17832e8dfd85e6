//! The nodes whose taint a round writes before it does anything else.

use crate::decide::Action;
use std::collections::BTreeSet;

/// The nodes that `actions` taint or fence. Repeating a taint changes nothing, but it shows that Kubernetes
/// answers now: the caches do not, and a pod must not be fenced while Kubernetes could not replace it.
pub fn nodes_to_taint(actions: &[Action]) -> BTreeSet<String> {
    let nodes = actions.iter().filter_map(|action| match action {
        Action::Taint { node } | Action::Fence { node, .. } | Action::FenceClient { node, .. } => {
            Some(node)
        }
        _ => None,
    });
    nodes.cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_after_a_delay_needs_an_answer_of_kubernetes_again() {
        let fence = Action::Fence { node: "n1".into(), volume: "v".into(), epoch: 1 };
        let actions = [fence, Action::Untaint { node: "n2".into() }];
        assert_eq!(nodes_to_taint(&actions), BTreeSet::from(["n1".to_owned()]));
    }
}
