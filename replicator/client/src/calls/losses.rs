//! The calls about lost blocks. `losses.proto` documents their semantics.

use crate::api::losses_client::LossesClient;
use crate::api::{LocateLossRequest, LocateLossResponse};
use crate::channel::Channel;
use crate::route::Scope;
use crate::{Client, Error};
use core::time::Duration;

/// How long the node may search the filesystem.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(15);

fn losses(channel: Channel) -> LossesClient<Channel> {
    LossesClient::new(channel)
}

/// # Errors
/// [`Error::Status`], [`Error::Deadline`].
impl Client {
    /// Says what the filesystem of a volume that is mounted on this node uses its lost blocks for.
    pub async fn locate_loss(&self, volume_id: &str) -> Result<LocateLossResponse, Error> {
        let request = LocateLossRequest { volume_id: volume_id.to_owned() };
        call!(self, "LocateLoss", Local, SEARCH_TIMEOUT, losses.locate_loss, request)
    }
}
