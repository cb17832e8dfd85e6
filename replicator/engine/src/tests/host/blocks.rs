//! Inspects and damages the blocks of a replica on its disk, where [`store::Store::locate`] finds them.
//!
//! A *version* is a snapshot, or `None` for the head. Versions share blocks, and so their damage.

use super::Host;
use crate::tests::values::{
    LOST, ROT, has_flipped_bit, with_flipped_bit, without_flipped_bit, written_value,
};
use store::ReplicaInfo;
use types::{BLOCK, Buf, EraStamp, SECTOR, SnapshotId};

/// The value of each block of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::tests) struct SnapshotData {
    pub values: Vec<u64>,
}

impl SnapshotData {
    /// Blocks beyond the end count as zeros.
    pub fn value(&self, block: u64) -> u64 {
        self.values.get(block as usize).copied().unwrap_or_default()
    }

    pub fn size(&self) -> u64 {
        self.values.len() as u64 * BLOCK
    }
}

/// The value that was written to a block of the disk. `None` is zeros.
fn decode(content: Option<&Buf>) -> u64 {
    let Some(content) = content.map(Buf::as_slice) else { return 0 };
    let is_lost = store::lost_block_offset(&content[..SECTOR as usize]).is_some();
    if is_lost { LOST } else { written_value(content) }
}

fn is_flipped(content: Option<&Buf>) -> bool {
    content.is_some_and(|content| has_flipped_bit(content.as_slice()))
}

impl Host {
    pub fn info(&self) -> ReplicaInfo {
        self.store.replicas_among(&[self.replica]).remove(0)
    }

    /// Whether the last engine has closed the replica cleanly.
    pub fn is_clean(&self) -> bool {
        self.info().clean
    }

    /// The write-intent record of a region.
    pub fn intent(&self, region: u32) -> EraStamp {
        self.store.intent(self.replica, region).unwrap()
    }

    /// Whether a crash has left regions whose checksums no engine has confirmed since.
    pub fn has_unverified_regions(&self) -> bool {
        self.store.unverified().iter().any(|(replica, _)| *replica == self.replica)
    }

    /// The block of the disk that stores `block`, if any does.
    fn locate(&self, version: Option<SnapshotId>, block: u64) -> Option<u32> {
        let location = self.store.locate(self.replica, version, block * BLOCK)??;
        Some((location.offset / BLOCK) as u32)
    }

    /// Whether the block is allocated, and the store would notice its damage.
    pub fn has_checksum(&self, block: u64) -> bool {
        self.locate(None, block).is_some_and(|stored| !self.serves_unchecked(stored))
    }

    /// Whether the block has a flipped bit that the store would not notice, now or after a crash.
    pub fn could_hide_rot(&self, block: u64) -> bool {
        let Some(Some(location)) = self.store.locate(self.replica, None, block * BLOCK) else {
            return false;
        };
        let stored = (location.offset / BLOCK) as u32;
        is_flipped(self.drive.disk.block(stored))
            && (!location.trusted || self.serves_unchecked(stored))
    }

    pub fn value(&self, block: u64) -> u64 {
        self.value_in(None, block)
    }

    /// A flipped bit counts only if the store would serve it, because it has no checksum of the block.
    pub fn value_in(&self, version: Option<SnapshotId>, block: u64) -> u64 {
        let Some(stored) = self.locate(version, block) else { return 0 };
        let content = self.drive.disk.block(stored);
        if is_flipped(content) && self.serves_unchecked(stored) { ROT } else { decode(content) }
    }

    /// Like [`Self::value`], ignoring flipped bits.
    pub fn written_value(&self, block: u64) -> u64 {
        decode(self.locate(None, block).and_then(|stored| self.drive.disk.block(stored)))
    }

    fn serves_unchecked(&self, stored: u32) -> bool {
        let disk = &self.drive.disk;
        let offset = u64::from(stored) * BLOCK;
        disk.is_readable(offset, BLOCK)
            && !self.store.verifies(offset, |page| Some(disk.read(page, BLOCK)))
    }

    /// The value that survives a power cut which loses the whole cache, ignoring flipped bits. This
    /// recovers a copy of the pool.
    pub fn durable_value(&self, block: u64) -> u64 {
        self.durable_copy().value_on_medium(block)
    }

    /// A quick estimate of [`Self::durable_value`]: what the medium holds where the block is now. It is
    /// wrong if a write that is not durable yet has moved the block.
    pub fn value_on_medium(&self, block: u64) -> u64 {
        let Some(stored) = self.locate(None, block) else { return 0 };
        decode(self.drive.disk.media[stored as usize].as_ref())
    }

    pub fn has_snapshot(&self, snapshot: SnapshotId) -> bool {
        self.store.locate(self.replica, Some(snapshot), 0).is_some()
    }

    fn blocks_of(&self, version: Option<SnapshotId>) -> impl Iterator<Item = u64> {
        (0..).take_while(move |block| {
            self.store.locate(self.replica, version, block * BLOCK).is_some()
        })
    }

    /// The contents of a snapshot, which the replica must have.
    pub fn snapshot(&self, snapshot: SnapshotId) -> SnapshotData {
        assert!(self.has_snapshot(snapshot), "{} lacks {snapshot}", self.replica);
        let blocks = self.blocks_of(Some(snapshot));
        SnapshotData { values: blocks.map(|block| self.value_in(Some(snapshot), block)).collect() }
    }

    /// Flips a bit of an allocated block.
    pub fn rot(&mut self, block: u64) {
        self.rot_in(None, block);
    }

    pub fn rot_in(&mut self, version: Option<SnapshotId>, block: u64) {
        self.edit(version, block, with_flipped_bit);
    }

    pub fn turn_rot_into_bad_sector(&mut self, block: u64) {
        self.edit(None, block, without_flipped_bit);
        self.make_unreadable(block);
    }

    fn edit(&mut self, version: Option<SnapshotId>, block: u64, change: fn(&[u8]) -> Buf) {
        let stored = self.locate(version, block).expect("the block is allocated");
        let content = self.drive.disk.read(u64::from(stored) * BLOCK, BLOCK);
        self.drive.disk.corrupt(stored, Some(change(content.as_slice())));
    }

    /// Makes reads of an allocated block fail until it is written.
    pub fn make_unreadable(&mut self, block: u64) {
        let stored = self.locate(None, block).expect("the block is allocated");
        self.drive.disk.unreadable.insert(stored);
    }

    /// Whether the block is unreadable or has a flipped bit.
    fn is_damaged(&self, version: Option<SnapshotId>, block: u64) -> bool {
        let Some(stored) = self.locate(version, block) else { return false };
        let disk = &self.drive.disk;
        disk.unreadable.contains(&stored) || is_flipped(disk.block(stored))
    }

    /// Whether the block is damaged or marked as lost.
    pub fn is_bad(&self, version: Option<SnapshotId>, block: u64) -> bool {
        self.is_damaged(version, block) || self.value_in(version, block) == LOST
    }

    /// Whether no block of the head or of a snapshot is damaged.
    pub fn is_intact(&self) -> bool {
        let mut versions = self.info().snapshots.into_iter().map(Some).chain([None]);
        versions
            .all(|version| self.blocks_of(version).all(|block| !self.is_damaged(version, block)))
    }
}
