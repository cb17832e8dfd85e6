//! Resolves the redirected blocks whose record may have reached the disk before their data.
//!
//! The data of such a block and its `Redirected` record are submitted together, without a sync between
//! them. Unless a `Confirmed` record follows, only the record's fingerprint tells whether the data arrived.

use types::{BLOCK, Buf, BufMut};

use super::disk::{self, PoolDisk, SCAN};
use crate::error::OpenError;
use crate::format::lost::{MarkerSecret, mark_lost, was_lost_at};
use crate::format::record::{self, Change};
use crate::state::{PoolState, UnconfirmedBlock};

/// How the resolved state relates to the replayed one.
pub(super) enum Resolution {
    /// All blocks are present. These encoded records confirm them.
    Confirmed(Vec<u8>),
    /// A block has become a hole again. No record has that effect, so only a new image of the state can
    /// store the result.
    NeedsImage,
}

/// An unconfirmed block and its place on the disk.
struct Located {
    unconfirmed: UnconfirmedBlock,
    /// In the pool.
    offset: u64,
}

impl Located {
    fn is_followed_by(&self, next: &Self) -> bool {
        self.offset + BLOCK == next.offset
    }

    /// `content` is `None` if the block is unreadable.
    fn examine(&self, content: Option<&[u8]>, secret: MarkerSecret) -> Finding {
        match content {
            None => Finding::Lost,
            Some(content) if self.unconfirmed.fingerprint.matches(content) => Finding::Arrived,
            // A marker for this very offset was left by an interrupted recovery.
            Some(content) if was_lost_at(content, secret, self.offset) => Finding::Lost,
            Some(_) => Finding::Missing,
        }
    }
}

/// What the disk holds in the place of an unconfirmed block.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Finding {
    /// The data that the record describes.
    Arrived,
    /// Other or torn data. The write cannot have been flushed, so the block becomes a hole again.
    Missing,
    /// The block is unreadable. It may have been flushed, or may hold a previous owner's data (R23), so
    /// neither its base nor its content may be served.
    Lost,
}

/// Decides for each unconfirmed block of `state` whether it is present. Writes the marker of a lost block
/// over each unreadable one, but does not sync.
pub(super) fn resolve(
    disk: &mut dyn PoolDisk,
    secret: MarkerSecret,
    state: &mut PoolState,
) -> Result<Resolution, OpenError> {
    let mut resolution = Resolution::Confirmed(Vec::new());
    let blocks = in_disk_order(state);
    for adjacent in blocks.chunk_by(Located::is_followed_by) {
        for run in adjacent.chunks(SCAN as usize) {
            resolve_run(disk, secret, run, state, &mut resolution)?;
        }
    }
    Ok(resolution)
}

/// The unconfirmed blocks of all replicas, sorted so that neighbours can share a read.
fn in_disk_order(state: &PoolState) -> Vec<Located> {
    let mut blocks = Vec::new();
    for (_, family) in state.families() {
        for unconfirmed in family.unconfirmed() {
            let extent = state.layout().extent_offset(unconfirmed.physical);
            let offset = extent + u64::from(unconfirmed.block.within) * BLOCK;
            blocks.push(Located { unconfirmed, offset });
        }
    }
    blocks.sort_unstable_by_key(|block| block.offset);
    blocks
}

/// Resolves blocks that are adjacent on the disk. If their common read fails, each is read alone, so that a
/// bad sector does not cost its neighbours.
fn resolve_run(
    disk: &mut dyn PoolDisk,
    secret: MarkerSecret,
    run: &[Located],
    state: &mut PoolState,
    resolution: &mut Resolution,
) -> Result<(), OpenError> {
    let whole_run = disk::read(disk, run[0].offset, run.len() as u64 * BLOCK).map(BufMut::freeze);
    for (nth, located) in run.iter().enumerate() {
        let at = nth * BLOCK as usize;
        let content = match &whole_run {
            Ok(data) => Some(data.slice(at..at + BLOCK as usize)),
            Err(_) => disk::read_with_retry(disk, located.offset)?.map(BufMut::freeze),
        };
        let finding = located.examine(content.as_ref().map(Buf::as_slice), secret);
        if finding == Finding::Lost {
            write_marker(disk, secret, located.offset)?;
        }

        // A lost block stays present, so that reads meet its marker instead of the older data of the base.
        let is_present = finding != Finding::Missing;
        let UnconfirmedBlock { replica, block, .. } = located.unconfirmed;
        state.resolve(replica, block, is_present);
        if !is_present {
            *resolution = Resolution::NeedsImage;
        } else if let Resolution::Confirmed(records) = resolution {
            record::encode(replica, &Change::Confirmed { first: block, count: 1 }, records);
        }
    }
    Ok(())
}

/// Overwrites the block at this pool offset with the marker of a lost block.
fn write_marker(
    disk: &mut dyn PoolDisk,
    secret: MarkerSecret,
    offset: u64,
) -> Result<(), OpenError> {
    let mut marker = BufMut::zeroed(BLOCK as usize);
    mark_lost(marker.as_mut_slice(), secret, offset);
    disk::write(disk, offset, &marker.freeze())
}
