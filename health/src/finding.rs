//! One problem of a cluster, as `status`, `why` and the web UI show it.

use crate::condition::{Condition, Health};
use serde::Serialize;

/// The most volumes that the text of one finding names.
pub const MAX_NAMED: usize = 3;

/// A problem that lowers the cluster's health.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The severity.
    pub health: Health,
    /// Identifies the problem for scripts.
    pub condition: Condition,
    /// The evidence, with names and figures.
    pub text: String,
    /// Why it happens.
    pub cause: &'static str,
    /// What to do. Empty for a consequence that ends with its root cause.
    pub next: String,
    /// The index of its root cause among the findings; `None` if it is one itself.
    pub caused_by: Option<usize>,
    /// Id of the affected node.
    pub node: Option<u64>,
    /// Id of the affected pool.
    pub pool: Option<String>,
    /// Ids of all affected volumes.
    pub volumes: Vec<String>,
    /// The claims of these volumes as `namespace/name`, as far as they are known. Those of a root cause
    /// include those of its consequences.
    pub claims: Vec<String>,
    /// The pods that use these claims, as `namespace/name`.
    pub pods: Vec<String>,
}

impl Finding {
    pub(crate) fn new(condition: Condition, text: impl Into<String>) -> Self {
        Self {
            health: condition.health(),
            condition,
            text: text.into(),
            cause: condition.cause().cause,
            next: condition.cause().next.to_owned(),
            caused_by: None,
            node: None,
            pool: None,
            volumes: Vec::new(),
            claims: Vec::new(),
            pods: Vec::new(),
        }
    }

    /// Makes it a finding about `node`.
    pub(crate) fn on(self, node: &client::api::Node) -> Self {
        Self { node: Some(node.node), ..self.naming("NODE", &node.name) }
    }

    /// Replaces a placeholder in the advice.
    pub(crate) fn naming(self, placeholder: &str, name: &str) -> Self {
        Self { next: self.next.replace(placeholder, name), ..self }
    }
}

/// The first few of `names`, and the number of the others.
pub fn abridged<'a>(mut names: impl ExactSizeIterator<Item = &'a str>) -> String {
    let first = names.by_ref().take(MAX_NAMED).collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => first,
        others => format!("{first} and {others} more"),
    }
}
