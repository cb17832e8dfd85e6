//! Writes an image that a client sends into a new volume, through an internal attachment. The volume
//! becomes usable only after the end of the image has arrived and is flushed on the whole ISR.

use super::internal::{COMMAND_TIMEOUT, Internal, internally};
use crate::control::keys;
use crate::control::node::Node;
use crate::control::status::data_status;
use client::api::import_request::Part;
use client::api::{ImportRequest, Passphrases};
use client::image::Verifier;
use encryption::SectorCipher;
use futures::stream::{FuturesUnordered, TryStreamExt as _};
use metadata::Command;
use std::sync::Arc;
use tonic::{Status, Streaming};
use types::{BlockOp, Buf, Epoch, ErrorCode, IoError, VolumeId};

/// The most writes in flight.
const WINDOW: usize = 8;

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
    let populated = async {
        // The gaps of the image are zeros only if no engine has written the volume before.
        if epoch != Epoch::default().next() {
            let message = format!("another import has used volume {volume}; repeat this one");
            return Err(Status::aborted(ErrorCode::ConcurrentOperation.tag(message)));
        }
        copy(node, volume, Verifier::new(size), cipher.as_ref(), image).await?;
        submit(node, volume, BlockOp::Flush).await?;
        node.proposer.propose(Command::Populated { volume, epoch }, COMMAND_TIMEOUT).await?;
        Ok(())
    };
    let populated = populated.await;
    let clean = internal.stop().await;
    internal.release(clean).await;
    populated
}

async fn copy(
    node: &Node,
    volume: VolumeId,
    mut verifier: Verifier,
    cipher: Option<&SectorCipher>,
    image: &mut Streaming<ImportRequest>,
) -> Result<(), Status> {
    let mut writes = FuturesUnordered::new();
    loop {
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
            }
            Some(Part::End(end)) => {
                verifier.end(end)?;
                return writes.try_collect().await;
            }
            Some(Part::Begin(_)) | None => return Err(Status::aborted("the image has no end")),
        }
    }
}

async fn submit(node: &Node, volume: VolumeId, op: BlockOp) -> Result<(), Status> {
    match node.data.io(volume, op).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error @ IoError::NoSpace)) => {
            Err(Status::resource_exhausted(ErrorCode::PoolFull.tag(error)))
        }
        Ok(Err(error)) => Err(Status::aborted(format!("writing the image: {error}"))),
        Err(error) => Err(data_status("writing the image", &error)),
    }
}
