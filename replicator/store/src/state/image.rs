//! Encodes the state for a checkpoint, a little at a time, and restores it from one.

use std::collections::VecDeque;
use std::sync::Arc;

use types::MAX_VOLUME;

use super::family::{Family, Released, UnconfirmedBlock};
use super::{Contradiction, PoolState, ReplicaState, require};
use crate::format::checkpoint::{Encoder, Entry, Mapping, Table};
use crate::format::layout::{LogicalExtent, Region, ReplicaIndex, regions};

/// A part of the image that is encoded in one step, or in one step per entry.
#[derive(Debug)]
enum Part {
    Replica(Arc<ReplicaState>),
    Versions(Arc<ReplicaState>),
    Table(Arc<ReplicaState>, Table),
    Unconfirmed,
}

/// The state as it was at one moment, and how much of it has been encoded.
#[derive(Debug)]
pub(crate) struct StateImage {
    parts: VecDeque<(ReplicaIndex, Arc<Family>, Part)>,
    /// The next region or logical extent of the first part.
    next: u32,
}

impl StateImage {
    /// Shares its memory with `state`, and is not affected by later changes of it.
    pub(crate) fn of(state: &PoolState) -> Self {
        let mut parts = VecDeque::new();
        let replica = |index| Arc::clone(&state.replicas[&index]);
        for family in state.families.values() {
            let mut family = Arc::clone(family);
            // The format has no removed versions. This can take long, so checkpoints avoid it.
            if family.sweeping().is_some() {
                Arc::make_mut(&mut family).sweep(usize::MAX, &mut Released::default());
            }
            let mut add = |index, part| parts.push_back((index, Arc::clone(&family), part));
            let members = || family.members().keys().copied();
            for index in members() {
                add(index, Part::Replica(replica(index)));
            }
            for index in members() {
                add(index, Part::Versions(replica(index)));
                add(index, Part::Table(replica(index), Table::Intents));
            }
            let first = family.representative();
            for table in [
                Table::LastRuns,
                Table::EarlierRuns,
                Table::Redirects,
                Table::Sparse,
                Table::ZeroMarks,
            ] {
                add(first, Part::Table(replica(first), table));
            }
            add(first, Part::Unconfirmed);
        }
        Self { parts, next: 0 }
    }

    /// Encodes the next few entries. Returns false if there are no more.
    pub(crate) fn encode_some(&mut self, out: &mut Encoder) -> bool {
        let Some((index, family, part)) = self.parts.front() else { return false };
        let index = *index;
        let runs = family.runs();
        let from = std::mem::take(&mut self.next);
        match part {
            Part::Replica(replica) => {
                let mapped = family.members()[&index].mapped;
                out.replica(
                    index,
                    &replica.attrs,
                    family.representative(),
                    mapped,
                    &replica.snapshots,
                );
            }
            Part::Versions(replica) => {
                let all = replica
                    .snapshots
                    .iter()
                    .map(|snapshot| snapshot.version)
                    .chain([family.head(index)]);
                out.versions(
                    index,
                    all.map(|version| (runs.rank(version) as u32, family.counts(version))),
                );
            }
            Part::Table(replica, table) => {
                let next = match table {
                    Table::Intents => out.intents(index, replica.intents(Region(from))),
                    Table::LastRuns => out.last_runs(index, runs.last_runs(from)),
                    Table::EarlierRuns => out.earlier_runs(index, runs.earlier_runs(from)),
                    Table::ZeroMarks => out.zero_marks(index, runs.zero_marks(from)),
                    Table::Redirects => {
                        out.holes(*table, index, family.redirect_table().iter_from(from))
                    }
                    Table::Sparse => {
                        out.holes(*table, index, family.sparse_table().iter_from(from))
                    }
                };
                if let Some(next) = next {
                    self.next = next;
                    return true;
                }
            }
            Part::Unconfirmed => {
                for UnconfirmedBlock { replica, block, fingerprint, .. } in family.unconfirmed() {
                    out.unconfirmed(replica, block, fingerprint);
                }
            }
        }
        self.parts.pop_front();
        true
    }
}

impl PoolState {
    /// Restores one checkpoint entry of replica `index` during recovery.
    pub(crate) fn restore(
        &mut self,
        index: ReplicaIndex,
        entry: Entry,
    ) -> Result<(), Contradiction> {
        let end = self.layout.logical_extents(MAX_VOLUME);
        let own = |used: &mut super::Used,
                   family: &mut Family,
                   logical: LogicalExtent,
                   mapping: Mapping| {
            require((logical.0 as usize) < end, "logical extent out of range")?;
            match mapping.get() {
                Some(physical) if !used.has(physical) || !family.is_needed(logical, physical) => {
                    family.restore_extent();
                    used.own(physical)
                }
                _ => Ok(()),
            }
        };
        match entry {
            Entry::Change(change) => self.apply(index, &change, &mut Released::default()),
            Entry::Member { relative, mapped, replaced } => {
                self.join(index, relative)?;
                self.modify(index, |replica, family, _| {
                    replica.attrs.replaced = replaced;
                    family.restore_member(index, mapped);
                    Ok(())
                })?;
                self.recount_later(index);
                Ok(())
            }
            Entry::Version { number, rank, counts } => self.modify(index, |replica, family, _| {
                let version = replica
                    .snapshots
                    .get(number as usize)
                    .map_or(family.head(index), |snapshot| snapshot.version);
                require(family.restore_version(version, rank, counts), "invalid version")
            }),
            Entry::Intents(rows) => self.modify(index, |replica, _, _| {
                let end = regions(replica.attrs.size);
                require(
                    rows.iter().all(|(region, _)| (region.0 as usize) < end),
                    "region out of range",
                )?;
                require(
                    replica.intents.fill(&rows, |region| region.0),
                    "a region has two write-intent records",
                )
            }),
            Entry::LastRuns(rows) => self.modify(index, |_, family, used| {
                for &(logical, mapping) in &rows {
                    own(used, family, logical, mapping)?;
                }
                require(family.runs_mut().restore_last(&rows), "invalid extent map entry")
            }),
            Entry::EarlierRuns(rows) => self.modify(index, |_, family, used| {
                for (logical, rank, mapping) in rows {
                    own(used, family, logical, mapping)?;
                    let valid = family.runs_mut().restore_earlier(logical, rank as usize, mapping);
                    require(valid, "invalid extent map entry")?;
                }
                Ok(())
            }),
            Entry::ZeroMarks(rows) => self.modify(index, |_, family, _| {
                let valid = rows.into_iter().all(|mark| family.runs_mut().restore_mark(mark));
                require(valid, "invalid zero mark")
            }),
            Entry::Holes(rows) => self.modify(index, |_, family, used| {
                for (logical, physical, holes) in rows {
                    own(used, family, logical, holes.base)?;
                    let valid = family.restore_holes(logical, physical, holes);
                    require(valid, "invalid redirect extent")?;
                }
                Ok(())
            }),
        }
    }

    /// Assigns a replica that has only just been created to the family of `relative`.
    fn join(&mut self, index: ReplicaIndex, relative: ReplicaIndex) -> Result<(), Contradiction> {
        let family = |index| {
            self.replica(index).map(ReplicaState::family).ok_or(Contradiction("no such replica"))
        };
        let own = family(index)?;
        let other = family(relative)?;
        let is_new =
            self.families[&own].runs().order().len() == 1 && self.families[&own].occupied() == 0;
        require(is_new && relative <= index, "invalid family")?;
        if own != other {
            self.families.remove(&own);
            if let Some(replica) = self.replicas.get_mut(&index) {
                Arc::make_mut(replica).family = other;
            }
        }
        Ok(())
    }
}
