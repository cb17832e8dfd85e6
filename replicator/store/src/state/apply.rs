//! What each [`Change`] does to a replica and its family.

use super::family::{Family, Released};
use super::versions::Versions;
use super::{Contradiction, ReplicaState, Used, require};
use crate::format::checkpoint::Snapshot;
use crate::format::layout::{Layout, LogicalBlock, ReplicaIndex};
use crate::format::record::Change;

impl ReplicaState {
    /// The part of [`super::PoolState::apply`] that concerns only this replica and its family.
    pub(super) fn apply(
        &mut self,
        index: ReplicaIndex,
        change: &Change,
        family: &mut Family,
        used: &mut Used,
        layout: &Layout,
        out: &mut Released,
    ) -> Result<(), Contradiction> {
        let end = layout.logical_extents(self.attrs.size) as u32;
        let fits = |first: LogicalBlock, count| {
            usize::from(first.within) + count <= layout.extent_blocks()
        };
        let find = |id| {
            self.find(id).map(|snapshot| snapshot.version).ok_or(Contradiction("no such snapshot"))
        };
        match *change {
            Change::Create { .. } => {}
            Change::Delete => {
                let all = self
                    .snapshots
                    .drain(..)
                    .map(|snapshot| snapshot.version)
                    .chain([family.head(index)]);
                family.remove(index, all.collect(), out);
            }
            Change::Resize { size } => self.attrs.size = size,
            Change::Seal { epoch, instance } => {
                require(epoch >= self.attrs.sealed, "the sealed epoch decreases")?;
                self.attrs.sealed = epoch;
                self.attrs.instance = instance;
                self.attrs.leased = None;
            }
            Change::Isr { mark } => self.attrs.isr = self.attrs.isr.max(mark),
            Change::Reassign { volume } => self.attrs.volume = volume,
            Change::Leased { process } => self.attrs.leased = Some(process),
            Change::CloseEra { stamp } => {
                require(stamp >= self.attrs.last_closed, "the closed era decreases")?;
                self.attrs.last_closed = stamp;
            }
            Change::InUse { boot } => self.attrs.in_use = Some(boot),
            Change::Clean => self.attrs.in_use = None,
            Change::Intent { stamp, first, count } => self.set_intents(first, count, stamp)?,
            Change::Map { logical, physical }
            | Change::MapSparse { logical, physical }
            | Change::MapRedirect { logical, physical } => {
                let versions = Versions::new(family, index);
                let valid = match change {
                    Change::MapRedirect { .. } => versions.is_shared(logical),
                    _ => versions.physical(logical).is_none(),
                };
                require(valid && logical.0 < end, "invalid extent map entry")?;
                used.own(physical)?;
                let has_holes = !matches!(change, Change::Map { .. });
                family.map(index, logical, physical, has_holes, out);
                self.growth += 1;
            }
            Change::Unmap { first, count } => {
                require(first.0.saturating_add(count) <= end, "invalid extent map entry")?;
                family.unmap(index, first.0..first.0 + count, out);
            }
            Change::Snapshot { snapshot, size } => {
                require(size <= self.attrs.size && find(snapshot).is_err(), "invalid snapshot")?;
                let version = family.copy(family.head(index), index);
                self.snapshots.push(Snapshot { snapshot, version, size });
            }
            Change::DropSnapshot { snapshot } => {
                family.remove(index, vec![find(snapshot)?], out);
                self.snapshots.retain(|found| found.snapshot != snapshot);
            }
            Change::Revert { snapshot, stamp } => {
                family.revert(find(snapshot)?, out);
                self.repeated += u64::from(family.counts(family.head(index)).mapped);
                self.attrs.replaced = self.attrs.replaced.max(stamp);
            }
            Change::SnapshotsOnly => {
                self.attrs.snapshots_only = true;
                // Fences the last engine, which may still run on a node that is cut off.
                self.attrs.instance = types::EngineInstance::default();
                family.empty_head(index, out);
            }
            Change::Redirected { first, ref fingerprints } => {
                let mut blocks = first.onwards().zip(fingerprints);
                let valid = fits(first, fingerprints.len())
                    && blocks.all(|(block, of)| family.redirect_block(index, block, *of));
                require(valid, "invalid redirected block")?;
            }
            Change::Confirmed { first, count } => {
                let mut blocks = first.onwards().take(count as usize);
                let valid = fits(first, count as usize)
                    && blocks.all(|block| family.confirm(index, block, out));
                require(valid, "the confirmed block was not redirected")?;
            }
            Change::MarkZeros { first, count } => {
                let count = count as usize;
                let valid = fits(first, count) && family.mark_zeros(index, first, count, out);
                require(valid, "invalid zero mark")?;
            }
            Change::Merged { logical, physical } => {
                require(family.merge(logical, physical, out), "invalid merge")?
            }
            Change::CopiedBack { logical, physical } => {
                require(family.copy_back(logical, physical, out), "invalid copy-back")?
            }
        }
        Ok(())
    }
}
