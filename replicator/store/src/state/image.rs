//! Encodes the state for a checkpoint, a little at a time.

use std::collections::btree_map;
use std::sync::Arc;

use super::{PoolState, ReplicaState};
use crate::format::checkpoint::{Encoder, Table};
use crate::format::layout::{Region, ReplicaIndex};

/// The state as it was at one moment, and how much of it has been encoded.
#[derive(Debug)]
pub(crate) struct StateImage {
    replicas: btree_map::IntoIter<ReplicaIndex, Arc<ReplicaState>>,
    current: Option<(ReplicaIndex, Arc<ReplicaState>)>,
    /// The tables of the current replica that are not finished.
    tables: &'static [Table],
    /// The next region or logical extent of the first of them.
    next: u32,
}

impl StateImage {
    /// Shares its memory with `state`, and is not affected by later changes of it.
    pub(crate) fn of(state: &PoolState) -> Self {
        Self { replicas: state.replicas.clone().into_iter(), current: None, tables: &[], next: 0 }
    }

    /// Encodes the next few entries. Returns false if there are no more.
    pub(crate) fn encode_some(&mut self, out: &mut Encoder) -> bool {
        match (&self.current, self.tables) {
            (None, _) => {
                let Some((index, replica)) = self.replicas.next() else { return false };
                out.replica(
                    index,
                    &replica.attrs,
                    replica.versions.now(),
                    replica.versions.snapshots(),
                );
                (self.current, self.tables) = (Some((index, replica)), &Table::ALL);
            }
            (Some((index, replica)), [table, rest @ ..]) => {
                let (index, versions, from) = (*index, &replica.versions, self.next);
                let next = match table {
                    Table::Intents => out.intents(index, replica.intents(Region(from))),
                    Table::Redirects | Table::Sparse => {
                        out.bitmaps(*table, index, versions.bitmaps(*table == Table::Sparse, from))
                    }
                    Table::Head => out.head(index, versions.head(from..u32::MAX)),
                    Table::Retained => out.retained(index, versions.retained(from)),
                };
                (self.tables, self.next) = next.map_or((rest, 0), |next| (self.tables, next));
            }
            (Some((index, replica)), []) => {
                out.unconfirmed(*index, replica.versions.unconfirmed());
                self.current = None;
            }
        }
        true
    }
}
