//! Remembers which records the latest log entries changed, so that a reader of the state need not
//! visit the others.

use rpds::RedBlackTreeMapSync as Map;
use std::collections::BTreeSet;
use types::{NodeId, VolumeId};

/// A reader that is more log entries behind than this starts again from the whole state.
const ENTRIES_KEPT: usize = 8192;

/// The records that were added, modified or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub nodes: BTreeSet<NodeId>,
    /// Includes the volumes whose key or snapshots changed.
    pub volumes: BTreeSet<VolumeId>,
}

/// The changes of consecutive log entries, by index. They are local to one member, and are neither
/// encoded nor compared.
#[derive(Clone, Default)]
pub struct History(Map<u64, Changes>);

impl History {
    pub(crate) fn record(&mut self, index: u64, changes: Changes) {
        if self.0.last().is_some_and(|(last, _)| last.checked_add(1) != Some(index)) {
            self.0 = Map::default();
        }
        self.0.insert_mut(index, changes);
        if self.0.size() > ENTRIES_KEPT {
            self.0.remove_mut(&(index - ENTRIES_KEPT as u64));
        }
    }

    /// The changes after entry `index`, if the next entry is remembered.
    pub(crate) fn after(&self, index: u64) -> Option<Changes> {
        let next = index.checked_add(1).filter(|next| self.0.contains_key(next))?;
        let mut all = Changes::default();
        for (_, changes) in self.0.range(next..) {
            all.nodes.extend(&changes.nodes);
            all.volumes.extend(&changes.volumes);
        }
        Some(all)
    }
}

impl PartialEq for History {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for History {}

impl core::fmt::Debug for History {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("History")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_complete_or_unknown() {
        let mut history = History::default();
        let last = ENTRIES_KEPT as u64 + 10;
        for index in 1..=last {
            history.record(index, Changes { nodes: [NodeId(index)].into(), ..Changes::default() });
        }
        let found =
            [9, 10, last - 1, last + 1].map(|index| Some(history.after(index)?.nodes.len()));
        assert_eq!(found, [None, Some(ENTRIES_KEPT), Some(1), None]);
        history.record(last + 2, Changes::default());
        assert_eq!(history.after(last - 1), None, "an entry is missing");
    }
}
