//! Writes an image that a client sends into a new volume, through an internal attachment. The volume
//! becomes usable only after the end of the image has arrived and is flushed on the whole ISR.

use super::internal::{COMMAND_TIMEOUT, Internal, internally};
use crate::control::node::Node;
use crate::control::status::written;
use crate::control::{catalog, damage, keys};
use client::api::import_request::Part;
use client::api::{ImportRequest, Passphrases};
use client::image::Verifier;
use core::ops::RangeInclusive;
use encryption::SectorCipher;
use engine::LostAction;
use futures::stream::{FuturesUnordered, TryStreamExt as _};
use metadata::{ClusterVersion, Command, Restore, WrappedKey};
use std::sync::Arc;
use tonic::{Status, Streaming};
use types::{BlockOp, Buf, Epoch, ErrorCode, LostBlocks, VolumeId};

/// The most writes in flight.
const WINDOW: usize = 8;
/// A restore records its progress this many times, but within these distances.
const CHECKPOINTS: u64 = 16;
const CHECKPOINT_BYTES: RangeInclusive<u64> = 16 << 20..=1 << 30;

/// Populates `volume`, which has `size` bytes. After an error the caller must delete it.
pub(in crate::control) async fn import(
    node: &Arc<Node>,
    volume: VolumeId,
    size: u64,
    passphrases: Option<Passphrases>,
    image: &mut Streaming<ImportRequest>,
) -> Result<(), Status> {
    let cipher = match passphrases {
        Some(given) => Some(SectorCipher::new(&keys::unlock(node, volume, given).await?)),
        None => None,
    };
    let internal = Internal::begin(node, volume, internally(node, volume)?).await?;
    let epoch = internal.epoch();
    let write = async {
        // The gaps of the image are zeros only if no engine has written the volume before.
        if epoch != Epoch::default().next() {
            let message = format!("another import has used volume {volume}; repeat this one");
            return Err(Status::aborted(ErrorCode::ConcurrentOperation.tag(message)));
        }
        copy(node, volume, &mut Verifier::new(size), cipher.as_ref(), image, u64::MAX)
            .await
            .map(drop)
    };
    populate(node, volume, internal, write).await
}

/// Populates `volume` from a backup, and records the progress. An earlier attempt may have written
/// beyond `from.offset`, but only the same bytes.
pub(in crate::control) async fn restore(
    node: &Arc<Node>,
    volume: VolumeId,
    size: u64,
    from: Restore,
    wrapped_key: Vec<u8>,
    image: &mut Streaming<ImportRequest>,
) -> Result<(), Status> {
    let internal = Internal::begin(node, volume, internally(node, volume)?).await?;
    let epoch = internal.epoch();
    let write = async {
        // Refused unless the volume is still incomplete, and has no data of another backup.
        record(node, volume, epoch, from).await?;
        if !wrapped_key.is_empty() {
            let key = WrappedKey { generation: 1, bytes: wrapped_key };
            node.proposer.propose(Command::SetKey { volume, key }, COMMAND_TIMEOUT).await?;
        }
        // The pools must have the key before any data (R30).
        catalog::sync_pools_of(node, volume).await?;
        let mut verifier = Verifier::new(size);
        let interval =
            (size / CHECKPOINTS).clamp(*CHECKPOINT_BYTES.start(), *CHECKPOINT_BYTES.end());
        while let Some(offset) = copy(node, volume, &mut verifier, None, image, interval).await? {
            submit(node, volume, BlockOp::Flush).await?;
            record(node, volume, epoch, Restore { offset, ..from }).await?;
        }
        Ok(())
    };
    populate(node, volume, internal, write).await
}

async fn record(
    node: &Node,
    volume: VolumeId,
    epoch: Epoch,
    restore: Restore,
) -> Result<(), Status> {
    node.proposer
        .propose(Command::RecordRestore { volume, epoch, restore }, COMMAND_TIMEOUT)
        .await?;
    Ok(())
}

/// Makes the volume usable if `write` succeeds, and ends the attachment in any case.
async fn populate(
    node: &Node,
    volume: VolumeId,
    internal: Internal<'_>,
    write: impl Future<Output = Result<(), Status>>,
) -> Result<(), Status> {
    let epoch = internal.epoch();
    let populated = async {
        write.await?;
        submit(node, volume, BlockOp::Flush).await?;
        node.proposer.propose(Command::Populated { volume, epoch }, COMMAND_TIMEOUT).await?;
        Ok(())
    };
    let populated = populated.await;
    let clean = internal.stop().await;
    internal.release(clean).await;
    populated
}

/// Writes chunks of about `budget` bytes. Returns the offset reached, or `None` at the image's end.
async fn copy(
    node: &Node,
    volume: VolumeId,
    verifier: &mut Verifier,
    cipher: Option<&SectorCipher>,
    image: &mut Streaming<ImportRequest>,
    mut budget: u64,
) -> Result<Option<u64>, Status> {
    let mut writes = FuturesUnordered::new();
    let mut lost = Vec::new();
    let reached = loop {
        let message = tokio::select! {
            written = writes.try_next(), if !writes.is_empty() => {
                written?;
                continue;
            }
            message = image.message(), if writes.len() < WINDOW => message?,
        };
        match message.and_then(|message| message.part) {
            Some(Part::Chunk(chunk)) => {
                verifier.chunk(&chunk)?;
                let data = match cipher {
                    Some(cipher) => cipher.encrypt(chunk.offset, &chunk.data),
                    None => Buf::copy_of(&chunk.data),
                };
                let write = BlockOp::Write { offset: chunk.offset, data, fua: false };
                writes.push(submit(node, volume, write));
                budget = budget.saturating_sub(chunk.data.len() as u64);
                if budget == 0 {
                    break Some(chunk.offset + chunk.data.len() as u64);
                }
            }
            Some(Part::LostOffset(offset)) => {
                mark_lost(node, volume, offset).await?;
                lost.push(offset);
            }
            Some(Part::End(end)) => {
                verifier.end(end)?;
                break None;
            }
            Some(Part::Begin(_) | Part::Restore(_)) | None => {
                return Err(Status::aborted("the image has no end"));
            }
        }
    };
    writes.try_collect::<()>().await?;
    if !lost.is_empty() {
        lost.sort_unstable();
        lost.dedup();
        damage::record_loss(node, volume, 0..0, &LostBlocks::at(None, &lost)).await;
    }
    Ok(reached)
}

/// Makes reads of the block at `offset` fail, because the backup lacks it.
async fn mark_lost(node: &Node, volume: VolumeId, offset: u64) -> Result<(), Status> {
    if node.meta.state().version < ClusterVersion::INTEGRITY {
        return Err(Status::unimplemented(ErrorCode::VersionMismatch.tag(
            "a backup with lost blocks needs cluster version 3: upgrade all nodes, and run `holdfast cluster finalize`",
        )));
    }
    written("writing the image", node.data.lost(volume, offset, LostAction::Mark).await)
}

async fn submit(node: &Node, volume: VolumeId, op: BlockOp) -> Result<(), Status> {
    written("writing the image", node.data.io(volume, op).await)
}
