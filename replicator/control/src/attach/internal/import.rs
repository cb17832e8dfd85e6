//! Writes an image that a client sends into a new volume, through an internal attachment. The volume
//! becomes usable only after the end of the image has arrived and is flushed on the whole ISR.

use super::attachment::Internal;
use crate::attach::operations::Origin;
use crate::attach::part::{Attacher, COMMAND_TIMEOUT};
use crate::attach::{damage, keys};
use crate::node::Node;
use crate::pools::catalog;
use crate::status::written;
use client::api::import_request::Part;
use client::api::{ImportRequest, Passphrases};
use client::image::Verifier;
use encryption::SectorCipher;
use engine::LostAction;
use futures::stream::{FuturesUnordered, TryStreamExt as _};
use metadata::{Command, Restore, WrappedKey};
use tonic::{Status, Streaming};
use types::{BlockOp, Buf, Epoch, ErrorCode, LostBlocks, VolumeId};

/// The most writes in flight.
const WINDOW: usize = 8;
/// A restore records its progress this many times, but within these distances.
const CHECKPOINTS: u64 = 16;
const MIN_CHECKPOINT_BYTES: u64 = 16 << 20;
const MAX_CHECKPOINT_BYTES: u64 = 1 << 30;

/// Populates `volume`, which has `size` bytes. After an error the caller must delete it.
pub(crate) async fn import(
    attacher: &Attacher,
    volume: VolumeId,
    size: u64,
    passphrases: Option<Passphrases>,
    image: &mut Streaming<ImportRequest>,
) -> Result<(), Status> {
    let cipher = match passphrases {
        Some(given) => Some(SectorCipher::new(&keys::unlock(attacher, volume, given).await?)),
        None => None,
    };
    let operation = attacher.operations.begin(volume, Origin::Internal)?;
    let internal = Internal::begin(attacher, volume, operation).await?;
    let epoch = internal.epoch();
    let write = async {
        // The gaps of the image are zeros only if no engine has written the volume before.
        if epoch != Epoch::default().next() {
            let message = format!("another import has used volume {volume}; repeat this one");
            return Err(Status::aborted(ErrorCode::ConcurrentOperation.tag(message)));
        }
        copy(attacher, volume, &mut Verifier::new(size), cipher.as_ref(), image, u64::MAX)
            .await
            .map(drop)
    };
    populate(attacher, volume, internal, write).await
}

/// Populates `volume` from a backup, and records the progress. An earlier attempt may have written
/// beyond `from.offset`, but only the same bytes.
pub(crate) async fn restore(
    attacher: &Attacher,
    volume: VolumeId,
    size: u64,
    from: Restore,
    wrapped_key: Vec<u8>,
    image: &mut Streaming<ImportRequest>,
) -> Result<(), Status> {
    let operation = attacher.operations.begin(volume, Origin::Internal)?;
    let internal = Internal::begin(attacher, volume, operation).await?;
    let epoch = internal.epoch();
    let write = async {
        // Refused unless the volume is still incomplete, and has no data of another backup.
        record(&attacher.node, volume, epoch, from).await?;
        if !wrapped_key.is_empty() {
            let key = WrappedKey { generation: 1, bytes: wrapped_key };
            attacher
                .node
                .proposer
                .propose(Command::SetKey { volume, key }, COMMAND_TIMEOUT)
                .await?;
        }
        // The pools must have the key before any data (R30).
        catalog::sync_pools_of(&attacher.pools, volume).await?;
        let mut verifier = Verifier::new(size);
        let interval = (size / CHECKPOINTS).clamp(MIN_CHECKPOINT_BYTES, MAX_CHECKPOINT_BYTES);
        while let Some(offset) =
            copy(attacher, volume, &mut verifier, None, image, interval).await?
        {
            submit(attacher, volume, BlockOp::Flush).await?;
            record(&attacher.node, volume, epoch, Restore { offset, ..from }).await?;
        }
        Ok(())
    };
    populate(attacher, volume, internal, write).await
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
    attacher: &Attacher,
    volume: VolumeId,
    internal: Internal<'_>,
    write: impl Future<Output = Result<(), Status>>,
) -> Result<(), Status> {
    let epoch = internal.epoch();
    let populated = async {
        write.await?;
        submit(attacher, volume, BlockOp::Flush).await?;
        attacher
            .node
            .proposer
            .propose(Command::Populated { volume, epoch }, COMMAND_TIMEOUT)
            .await?;
        Ok(())
    };
    let populated = populated.await;
    internal.end().await;
    populated
}

/// Writes chunks of about `budget` bytes. Returns the offset reached, or `None` at the image's end.
async fn copy(
    attacher: &Attacher,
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
            biased;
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
                writes.push(submit(attacher, volume, write));
                budget = budget.saturating_sub(chunk.data.len() as u64);
                if budget == 0 {
                    break Some(chunk.offset + chunk.data.len() as u64);
                }
            }
            Some(Part::LostOffset(offset)) => {
                mark_lost(attacher, volume, offset).await?;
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
        damage::record_loss(&attacher.node, volume, 0..0, &LostBlocks::at(None, &lost)).await;
    }
    Ok(reached)
}

/// Makes reads of the block at `offset` fail, because the backup lacks it.
async fn mark_lost(attacher: &Attacher, volume: VolumeId, offset: u64) -> Result<(), Status> {
    written("writing the image", attacher.data.lost(volume, offset, LostAction::Mark).await)
}

async fn submit(attacher: &Attacher, volume: VolumeId, op: BlockOp) -> Result<(), Status> {
    written("writing the image", attacher.data.io(volume, op).await)
}
