//! What the controllers share about drains. They update it by compare-and-set, so two drains are
//! never allowed on the same facts.

use health::maintenance::Decision;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Drains are allowed unchecked once no controller has reached a leader for this many seconds.
const LEADER_TIMEOUT_SECONDS: i64 = 20;

/// The answer to an eviction.
#[derive(Debug, PartialEq, Eq)]
pub enum Answer {
    /// Holds a warning for the user, if there is one.
    Allow(Option<String>),
    /// Holds the reason.
    Refuse(String),
}

/// The drains that were allowed, and whether drains can be checked.
#[derive(Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Record {
    /// The nodes that may stop at any moment, until they are uncordoned.
    pub drained: BTreeSet<String>,
    /// The nodes that have a guard, or have lost it while they were cordoned.
    pub guarded: BTreeSet<String>,
    /// When a controller first failed to reach a leader for a drain, in Unix seconds. Any controller
    /// that reaches one clears it, so a single controller that is cut off allows nothing.
    pub unchecked_since: Option<i64>,
    /// Counts the allowed drains, so that each of them changes the record.
    allowed: u64,
}

impl Record {
    /// An empty or damaged text is an empty record.
    pub fn parse(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_default()
    }

    pub fn to_text(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// Records that `node` has no guard, and returns whether it is to get one. A cordoned node gets none
    /// if a drain has evicted its guard, or an operator has deleted it in order to drain anyway.
    pub fn record_missing_guard(&mut self, node: &str, is_cordoned: bool) -> bool {
        if !is_cordoned {
            self.guarded.remove(node);
            return true;
        }
        !self.guarded.contains(node) && !self.drained.contains(node)
    }

    /// Records the `decision` about a drain of `node` at `now` (Unix seconds), and answers it.
    pub fn apply(&mut self, node: &str, decision: Decision, now: i64) -> Answer {
        if decision != Decision::Unknown {
            self.unchecked_since = None;
        }
        let warning = match decision {
            Decision::Proceed => None,
            Decision::ProceedWithOutage => Some(format!(
                "{node} is Holdfast's only voter, so all volumes stop while it is down. If it is the \
                 only node, add --disable-eviction to remove the last pods of Holdfast's Deployments"
            )),
            Decision::Wait(reason) => return Answer::Refuse(reason),
            Decision::Unknown => {
                let since = *self.unchecked_since.get_or_insert(now);
                if now - since < LEADER_TIMEOUT_SECONDS {
                    return Answer::Refuse(format!(
                        "no Holdfast leader responds; it goes on if that lasts for \
                         {LEADER_TIMEOUT_SECONDS} s"
                    ));
                }
                Some(format!("Holdfast is down, and could not check whether it needs {node}"))
            }
        };
        self.drained.insert(node.to_owned());
        self.allowed += 1;
        Answer::Allow(warning)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Decision::{Proceed, ProceedWithOutage, Unknown};

    #[test]
    fn cordoned_node_gets_a_guard_unless_it_was_removed_on_purpose() {
        let mut record = Record::default();
        assert!(record.record_missing_guard("n1", true), "it has never had a guard");
        record.guarded.insert("n1".to_owned());
        assert!(!record.record_missing_guard("n1", true), "an operator has deleted it");
        assert!(record.record_missing_guard("n1", false), "the node was uncordoned");
        assert!(
            record.record_missing_guard("n1", true),
            "it was cordoned before it had a new guard"
        );
        record.apply("n1", Proceed, 0);
        assert!(!record.record_missing_guard("n1", true), "the node was drained");
    }

    #[test]
    fn drain_is_allowed_when_safe_or_after_a_lasting_outage() {
        let wait = || Decision::Wait("needed".to_owned());
        // Each step has its time, the decision, and whether the drain is allowed.
        let histories = [
            vec![(0, wait(), false), (9000, wait(), false), (9001, Proceed, true)],
            vec![(0, ProceedWithOutage, true), (1, ProceedWithOutage, true)],
            vec![(100, Unknown, false), (119, Unknown, false), (120, Unknown, true)],
            vec![(0, Unknown, false), (10, wait(), false), (25, Unknown, false)],
        ];
        for (row, history) in histories.into_iter().enumerate() {
            let mut text = String::new();
            for (now, decision, expected) in history {
                let mut record = Record::parse(&text);
                let allowed = matches!(record.apply("n1", decision, now), Answer::Allow(_));
                assert_eq!(allowed, expected, "row {row} at {now}");
                assert_eq!(record.drained.contains("n1"), allowed, "row {row} at {now}");
                assert!(!allowed || record.to_text() != text, "an allowed drain is always written");
                text = record.to_text();
            }
        }
    }
}
