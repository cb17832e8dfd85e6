//! Rebuilds a replica from lists of differences, and checks those lists in every image
//! (docs/internals/decisions/resync.md).
//!
//! The target gets the requests of a resync, but new write numbers instead of the source's data, so that the
//! model can tell them from what its seed had. The simulator covers the engine's side.

use std::collections::BTreeSet;

use kit::content::BLOCK;
use kit::ids::replica;
use store::{ReplicaInfo, SessionId};
use types::{REGION, SnapshotId, dirty_chunks};
use wire::{Reply, Request};

use crate::model::{Lifecycle, Model, SnapshotState, Volume};
use crate::opened::Opened;
use crate::workload::{Pending, Work};
use kit::disk::Disk;

/// The most writes of one pass. Each costs dozens of images.
const WRITES: usize = 3;

/// Whether the regions of a reply to [`Request::Differences`] include a block.
fn is_listed(regions: &[(u32, u64)], block: usize) -> bool {
    let offset = block as u64 * BLOCK;
    let region = (offset / REGION) as u32;
    let chunk = dirty_chunks(region, &(offset..offset + BLOCK));
    regions.iter().any(|(listed, chunks)| *listed == region && chunks & chunk != 0)
}

impl Work {
    /// Seeds a new replica with a snapshot of volume `source`. Then copies each of the source's snapshots,
    /// and its head, as a difference from the one before.
    pub(crate) fn rebuild(&mut self, source: usize, cut: &mut dyn FnMut(&Disk, &Model)) {
        let target = self.model.volumes.len();
        let Some(seed) = self.create_clone(source, cut) else { return };
        self.complete_all(cut);
        if self.model.volumes[target].lifecycle != Lifecycle::Live {
            return;
        }
        self.attach(target, cut);
        let snapshots = self.model.volumes[source].snapshots.iter();
        let taken = snapshots.filter(|snapshot| snapshot.state == SnapshotState::Taken);
        let passes: Vec<_> = taken.map(|snapshot| Some(snapshot.id)).chain([None]).collect();
        let mut base = Some(seed);
        for snapshot in passes {
            let request = Request::Differences { snapshot, base, first: 0 };
            self.send(source, request, Pending::Differences, cut);
            if !self.drain(target, cut) {
                return;
            }
            self.copy_differences(target, cut);
            if snapshot.is_some() && self.drain(target, cut) {
                self.snapshot(target, cut);
            }
            base = snapshot;
        }
        // The leader deletes a hidden seed once the target is in sync.
        if self.drain(target, cut) {
            self.close_era(target, cut);
            self.drop_snapshot(source, cut);
            self.model.count_rebuild();
        }
    }

    fn copy_differences(&mut self, target: usize, cut: &mut dyn FnMut(&Disk, &Model)) {
        let blocks = 0..self.model.volumes[target].size;
        let listed: Vec<usize> =
            blocks.filter(|block| is_listed(&self.differences, *block)).collect();
        for run in listed.chunk_by(|a, b| a + 1 == *b).take(WRITES) {
            self.write_blocks(target, run[0], run.len().min((REGION / BLOCK) as usize), cut);
        }
    }
}

/// A resync that follows the crash skips what is not listed. So each hot block in which the head differs from
/// a snapshot of its family, or from an empty volume, must be listed.
pub(crate) fn check(
    opened: &mut Opened<'_, '_>,
    session: SessionId,
    volume: &Volume,
    relatives: &[&ReplicaInfo],
) -> Result<(), String> {
    let n = volume.n;
    let mut bases = vec![None];
    for relative in relatives {
        bases.extend(relative.snapshots.iter().map(|snapshot| Some((relative.replica, *snapshot))));
    }
    let blocks: BTreeSet<usize> = volume.windows.iter().cloned().flatten().collect();
    for base in bases {
        let request =
            Request::Differences { snapshot: None, base: base.map(|(_, id)| id), first: 0 };
        let Reply::Dirty { regions, next: None, .. } = opened.ask(session, request)? else {
            return Err(format!("volume {n} does not list its differences from {base:?}"));
        };
        for &block in blocks.iter().filter(|block| !is_listed(&regions, **block)) {
            let locate = |replica, snapshot: Option<SnapshotId>| {
                Some(opened.store.locate(replica, snapshot, block as u64 * BLOCK)??.offset)
            };
            if locate(replica(n), None) != base.and_then(|(replica, id)| locate(replica, Some(id)))
            {
                return Err(format!(
                    "volume {n} block {block} is neither shared with {base:?} nor listed"
                ));
            }
        }
    }
    Ok(())
}
