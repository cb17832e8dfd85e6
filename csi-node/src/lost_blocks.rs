//! Says what a staged filesystem uses its lost blocks for, and discards those that it does not use
//! (docs/internals/decisions/lost-blocks.md).
//!
//! The filesystem itself decides what is free, under its own locks: this module only asks it to trim. Names
//! of files go only into the reply to an administrator, never into a log or an Event.

use crate::Error;
use crate::file_search::{self, Found, MAX_PLACES, push_place};
use crate::service::NodeService;
use client::api::{Attachment, BlockUse, ByteSpan, LocateLossResponse, LostPlace};
use core::ops::Range;
use core::time::Duration;
use hostio::block_map::{self, Owner};
use hostio::superblock::{finish_deletions, trim};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Instant;
use tokio::time::timeout;
use types::{BLOCK, VolumeId};

/// How long the search for files may take. A shutdown of the replicator waits 15 s for open filesystems.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for all work on the filesystem.
const WORK_TIMEOUT: Duration = Duration::from_secs(14);
/// A longer span with unlisted losses is not trimmed as a whole. Its blocks follow when they are listed.
const MAX_UNLISTED_SPAN: u64 = 64 << 20;
/// The size of an ext4 block group. Owners are asked for whole groups, because older kernels leave out
/// records that begin before the range.
const GROUP: u64 = 128 << 20;

impl NodeService {
    /// Discards the lost blocks of an attachment that its staged filesystem does not use.
    pub(crate) async fn discard_free_lost_blocks(&self, volume: VolumeId, attachment: &Attachment) {
        let spans = lost_spans(attachment);
        if spans.is_empty() || attachment.failed {
            return;
        }
        let work = move |root: &File| discard_free(root, &spans);
        if let Err(error) = self.on_filesystem(volume, "trim", work).await {
            tracing::debug!(%volume, %error, "cannot discard the free lost blocks");
        }
    }

    /// Like [`Self::discard_free_lost_blocks`], for the filesystem at `point`, which is about to be
    /// unmounted. Its pod may have replaced the damaged file just now.
    pub(crate) async fn discard_before_unmount(&self, attachment: &Attachment, point: &Path) {
        let spans = lost_spans(attachment);
        if spans.is_empty() {
            return;
        }
        let point = point.to_owned();
        let work = move || {
            let root = File::open(&point).map_err(Error::io("open", &point))?;
            finish_deletions(&root).map_err(Error::io("syncfs", &point))?;
            discard_free(&root, &spans).map_err(Error::io("trim", &point))
        };
        if let Err(error) = self.bounded.run("trim", WORK_TIMEOUT, work).await {
            tracing::info!(volume = attachment.volume_id, %error, "cannot discard the free lost blocks");
        }
    }

    /// Says what the staged filesystem of `volume` uses `spans` for, and discards the free ones.
    pub(crate) async fn locate_lost_blocks(
        &self,
        volume: VolumeId,
        spans: Vec<ByteSpan>,
    ) -> Result<LocateLossResponse, Error> {
        if let Some(attachment) = self.attachment(volume).await? {
            self.maintain(volume, &attachment).await;
        }
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let work = move |root: &File| {
            // A filesystem that can no longer write can still name its files.
            let _ = finish_deletions(root);
            let located = locate(root, &spans, deadline)?;
            let _ = discard_free(root, &spans);
            Ok(located)
        };
        self.on_filesystem(volume, "locate lost blocks", work).await
    }

    async fn on_filesystem<T: Send + 'static>(
        &self,
        volume: VolumeId,
        call: &'static str,
        work: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let locked = timeout(WORK_TIMEOUT, self.maintenance.lock_for_lost_blocks(volume)).await;
        let locked = locked.map_err(|_| Error::Stuck { call, limit: WORK_TIMEOUT })?;
        let (staged, access) = locked.ok_or_else(|| {
            Error::Precondition("it has no filesystem that is mounted writable".to_owned())
        })?;
        let work = move || {
            let result = staged.open().and_then(|root| work(&root));
            drop(access);
            result.map_err(Error::io(call, &staged.point))
        };
        self.bounded.run(call, WORK_TIMEOUT, work).await
    }
}

/// Where the current contents of an attached volume have lost blocks, or may have.
fn lost_spans(attachment: &Attachment) -> Vec<ByteSpan> {
    let mut spans = attachment.lost_unlisted.clone();
    spans.retain(|span| span.bytes <= MAX_UNLISTED_SPAN);
    for run in attachment.lost.iter().filter(|run| run.snapshot_id.is_empty()) {
        spans.push(ByteSpan { offset: run.offset, bytes: u64::from(run.blocks) * BLOCK });
    }
    spans
}

fn discard_free(root: &File, spans: &[ByteSpan]) -> io::Result<()> {
    for span in spans {
        // ext4 skips a group that it has trimmed before, unless the minimum length is below that of the
        // previous call. So the first call raises that length.
        let trimmed = trim(root, span.offset, BLOCK, 2 * BLOCK)
            .and_then(|_| trim(root, span.offset, span.bytes, 0));
        // EINVAL means that the span is beyond the end of the filesystem.
        if let Err(error) = trimmed
            && error.kind() != io::ErrorKind::InvalidInput
        {
            return Err(error);
        }
    }
    Ok(())
}

fn locate(root: &File, spans: &[ByteSpan], deadline: Instant) -> io::Result<LocateLossResponse> {
    let mut uses = BTreeMap::new();
    let mut in_use = BTreeSet::new();
    for span in spans {
        let end = span.offset + span.bytes;
        let groups = span.offset / GROUP * GROUP..end.next_multiple_of(GROUP);
        let mut owners = block_map::owners(root, &groups)?;
        owners.retain(|(bytes, _)| bytes.start < end && bytes.end > span.offset);
        for offset in (span.offset..end).step_by(BLOCK as usize) {
            let block_use = match owner_of(&owners, offset) {
                Owner::Free => BlockUse::Free,
                Owner::Metadata => BlockUse::Metadata,
                Owner::Other => {
                    in_use.insert(offset);
                    continue;
                }
            };
            uses.insert(offset, block_use);
        }
    }

    // A walk would read the lost inodes, after which ext4 may make itself read-only.
    let found = if uses.values().any(|block_use| *block_use == BlockUse::Metadata) {
        Found { places: Vec::new(), is_incomplete: true }
    } else {
        file_search::search(root, &in_use, deadline)?
    };
    let mut places = found.places;
    let remainder = if found.is_incomplete { BlockUse::Unspecified } else { BlockUse::Unnamed };
    for offset in in_use {
        if !places.iter().any(|place| (place.offset..place.offset + place.bytes).contains(&offset))
        {
            uses.insert(offset, remainder);
        }
    }
    for (offset, block_use) in uses {
        let place =
            LostPlace { offset, bytes: BLOCK, block_use: block_use.into(), ..LostPlace::default() };
        push_place(&mut places, place);
    }
    let truncated = places.len() > MAX_PLACES;
    places.truncate(MAX_PLACES);
    places.sort_by_key(|place| place.offset);
    Ok(LocateLossResponse { places, truncated })
}

/// The owner of the whole block at `offset`.
fn owner_of(owners: &[(Range<u64>, Owner)], offset: u64) -> Owner {
    let whole =
        owners.iter().find(|(bytes, _)| bytes.start <= offset && offset + BLOCK <= bytes.end);
    whole.map_or(Owner::Other, |(_, owner)| *owner)
}
