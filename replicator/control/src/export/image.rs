//! Streams a snapshot to a client as an image of its allocated regions, or as it is stored.

use crate::export::snapshot_reader::{RegionData, RegionPage, SnapshotReader};
use crate::node::Node;
use client::api::export_response::Part;
use client::api::{ExportResponse, ImageChunk, ImageEnd};
use client::image::chunks;
use core::time::Duration;
use encryption::{DataKey, SectorCipher};
use metadata::Command;
use runtime::{Instant, timeout};
use tokio::sync::mpsc::Sender;
use tonic::Status;
use types::{Buf, REGION, SnapshotId, crc32c};

/// How long one command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Export<'a> {
    pub node: &'a Node,
    pub key: Option<DataKey>,
    pub skip_unreadable: bool,
    pub responses: &'a Sender<Result<ExportResponse, Status>>,
}

impl Export<'_> {
    /// Sends the size of the image, in bytes.
    pub async fn announce(&self, size: u64) -> Result<(), Status> {
        self.send(Part::SizeBytes(size)).await
    }

    /// Sends the whole image.
    pub async fn run(&self, snapshot: SnapshotId) -> Result<(), Status> {
        let mut reader = SnapshotReader::new(self.node, snapshot);
        let record = reader.record()?;
        let message = if record.hidden {
            "the volume is being exported".to_owned()
        } else {
            format!("snapshot {:?} is being exported", record.name)
        };
        let action = Command::RecordAction { volume: Some(record.volume), message };
        self.node.proposer.propose(action, COMMAND_TIMEOUT).await?;
        self.announce(record.size).await?;
        let cipher = self.key.as_ref().map(SectorCipher::new);
        let mut unlisted = Some(0);
        let mut data_bytes = 0;
        while let Some(first) = unlisted {
            let RegionPage { regions, next } = reader.regions(None, first).await?;
            for offset in regions.into_iter().map(|region| u64::from(region) * REGION) {
                let mut data = self.region(&mut reader, offset).await?;
                if let Some(cipher) = &cipher {
                    data = cipher.decrypt(offset, data.as_slice());
                }
                for chunk in chunks(offset, data.as_slice()) {
                    data_bytes += chunk.data.len() as u64;
                    self.send(Part::Chunk(chunk)).await?;
                }
            }
            unlisted = next;
        }
        self.send(Part::End(ImageEnd { data_bytes })).await
    }

    async fn region(&self, reader: &mut SnapshotReader<'_>, offset: u64) -> Result<Buf, Status> {
        let RegionData { data, unreadable } = reader.region(offset, &[]).await?;
        for at in unreadable {
            if !self.skip_unreadable {
                return Err(Status::data_loss(format!(
                    "no replica that is up can read the block at byte {at}; \
                     --skip-unreadable exports such blocks as zeros"
                )));
            }
            self.send(Part::UnreadableOffset(at)).await?;
        }
        Ok(data)
    }

    async fn send(&self, part: Part) -> Result<(), Status> {
        let sent = self.responses.send(Ok(ExportResponse { part: Some(part) })).await;
        sent.map_err(|_| Status::cancelled("the client has disconnected"))
    }
}

/// Sends `regions` as they are stored, until the client disconnects. Unless `list_lost` is set, a block that no
/// replica can read is an error. `bandwidth_limit` is in bytes per second, or 0. The pools pace these reads
/// like any bulk work (docs/internals/decisions/backups.md).
pub(crate) async fn send_regions(
    node: &Node,
    snapshot: SnapshotId,
    regions: Vec<u32>,
    bandwidth_limit: u64,
    list_lost: bool,
    chunks: &Sender<Result<ImageChunk, Status>>,
) -> Result<(), Status> {
    let interval = match bandwidth_limit {
        0 => Duration::ZERO,
        limit => Duration::from_secs_f64(REGION as f64 / limit as f64),
    };
    let mut reader = SnapshotReader::new(node, snapshot);
    let offsets = Vec::from_iter(regions.into_iter().map(|region| u64::from(region) * REGION));
    for (index, &offset) in offsets.iter().enumerate() {
        let Ok(permit) = chunks.reserve().await else { break };
        let began = Instant::now();
        // Each read in flight has a free place in `chunks`, so none waits for the client.
        let depth = if bandwidth_limit == 0 { chunks.capacity() } else { 0 };
        let later = &offsets[index + 1..];
        let RegionData { data, unreadable } =
            reader.region(offset, &later[..depth.min(later.len())]).await?;
        if let Some(at) = unreadable.first()
            && !reader.can_ask_all()?
        {
            return Err(Status::unavailable(types::ErrorCode::NoReplicaAvailable.tag(format!(
                "only a replica that is down may still have the block at byte {at}; run `holdfast status`"
            ))));
        }
        if !list_lost && let Some(at) = unreadable.first() {
            return Err(Status::data_loss(format!(
                "no replica that is up can read the block at byte {at}; run `holdfast status`"
            )));
        }
        // Before sending, because a client drops the stream after its last chunk.
        if let Some(pause) = interval.checked_sub(began.elapsed()) {
            let _ = timeout(pause, chunks.closed()).await;
        }
        let data = data.as_slice().to_vec();
        permit.send(Ok(ImageChunk {
            offset,
            crc32c: crc32c(&data),
            data,
            lost_offsets: unreadable,
        }));
    }
    Ok(())
}
