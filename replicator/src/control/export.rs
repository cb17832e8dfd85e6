//! Streams a snapshot to a client as an image of its allocated regions, or as it is stored.

use super::node::Node;
use super::snapshot_reader::SnapshotReader;
use client::api::export_response::Part;
use client::api::{ExportResponse, ImageChunk, ImageEnd};
use client::image::chunks;
use core::time::Duration;
use encryption::{DataKey, SectorCipher};
use metadata::Command;
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, timeout};
use tonic::Status;
use types::{Buf, REGION, SnapshotId, crc32c};

/// How long one command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// Beside applications, a backup reads for one part in this many of the time (decision 86).
const YIELD_FACTOR: u32 = 12;
/// But it starts a region at least this often, so that it finishes.
const MAX_YIELD: Duration = Duration::from_millis(100);

pub(super) struct Export<'a> {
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
        let (mut unlisted, mut data_bytes) = (Some(0), 0);
        while let Some(first) = unlisted {
            let (regions, next) = reader.regions(None, first).await?;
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
        let (data, unreadable) = reader.region(offset).await?;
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
/// replica can read is an error.
pub(super) async fn send_regions(
    node: &Node,
    snapshot: SnapshotId,
    regions: Vec<u32>,
    bandwidth_limit: u64,
    list_lost: bool,
    chunks: &Sender<Result<ImageChunk, Status>>,
) -> Result<(), Status> {
    let mut reader = SnapshotReader::new(node, snapshot);
    for offset in regions.into_iter().map(|region| u64::from(region) * REGION) {
        let began = Instant::now();
        let (data, unreadable) = reader.region(offset).await?;
        let interval = read_interval(bandwidth_limit, reader.is_pool_in_use, began.elapsed());
        if let Some(at) = unreadable.first()
            && !reader.can_ask_all()?
        {
            return Err(Status::unavailable(types::ErrorCode::NoReplicaAvailable.tag(format!(
                "only a replica that is down may still have the block at byte {at}; run `holdfast status`"
            ))));
        }
        if let Some(at) = unreadable.first().filter(|_| !list_lost) {
            return Err(Status::data_loss(format!(
                "no replica that is up can read the block at byte {at}; run `holdfast status`"
            )));
        }
        // Before sending, because a client drops the stream after its last chunk.
        if let Some(pause) = interval.checked_sub(began.elapsed()) {
            let _ = timeout(pause, chunks.closed()).await;
        }
        let data = data.as_slice().to_vec();
        let chunk = ImageChunk { offset, crc32c: crc32c(&data), data, lost_offsets: unreadable };
        if chunks.send(Ok(chunk)).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// The least time from the start of a region's read, which `took` so long, to the start of the next.
/// `limit` is in bytes per second, or 0.
fn read_interval(limit: u64, is_pool_in_use: bool, took: Duration) -> Duration {
    match limit {
        0 if is_pool_in_use => (took * YIELD_FACTOR).min(MAX_YIELD),
        0 => Duration::ZERO,
        _ => Duration::from_secs_f64(REGION as f64 / limit as f64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_yields_only_to_applications_and_only_without_a_limit() {
        let ms = Duration::from_millis;
        assert_eq!(read_interval(0, false, ms(2)), ms(0));
        assert_eq!(read_interval(0, true, ms(2)), ms(2) * YIELD_FACTOR);
        assert_eq!(read_interval(0, true, ms(5000)), MAX_YIELD);
        assert_eq!(read_interval(200 << 20, true, ms(2)), ms(5));
    }
}
