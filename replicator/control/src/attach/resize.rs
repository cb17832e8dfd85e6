//! Resizes the device of an attachment after its volume was expanded (R25).

use super::operations::Origin;
use super::part::Attacher;
use crate::node::Node;
use crate::status::data_status;
use core::time::Duration;
use tonic::Status;
use types::{ErrorCode, VolumeId};

/// How long a resize waits for the metadata leader.
const RESIZE_TIMEOUT: Duration = Duration::from_secs(10);

/// Resizes the device of `volume` to the committed size, and returns that size in bytes.
pub(crate) async fn resize(attacher: &Attacher, volume: VolumeId) -> Result<u64, Status> {
    let _operation = attacher.operations.begin(volume, Origin::Request)?;
    let size = committed_size(&attacher.node, volume).await?;
    let Some(attachment) = attacher.attachments.get(volume) else {
        return Err(Status::not_found(format!("volume {volume} is not attached here")));
    };
    let Some(device) = attachment.writable_device() else {
        return Err(Status::failed_precondition(match attachment.role() {
            Some(_) => ErrorCode::VolumeMigrating.tag(format!(
                "volume {volume} has migrated away from this node: resize it on the attached node"
            )),
            None => format!("the attachment of volume {volume} failed"),
        }));
    };
    attacher
        .data
        .resize_engine(volume, size)
        .await
        .map_err(|error| data_status("resize", &error))?;
    device.resize(size).await?;
    Ok(size)
}

/// The committed size. The local state may predate the ExpandVolume that the caller saw succeed, so
/// a no-op command goes through Raft first.
async fn committed_size(node: &Node, volume: VolumeId) -> Result<u64, Status> {
    node.proposer.catch_up(RESIZE_TIMEOUT).await?;
    let state = node.meta.state();
    let known = state.volumes.get(&volume);
    let known = known.ok_or_else(|| {
        Status::not_found(ErrorCode::NotFound.tag(format!("there is no volume {volume}")))
    })?;
    Ok(known.size)
}
