//! The calls of `transfer.proto`. The client's deadline and retries cover only their start.

use crate::api::import_request::Part;
use crate::api::transfer_client::TransferClient;
use crate::api::{ExportRequest, ExportResponse, ImportBegin, ImportRequest, Volume};
use crate::route::Scope;
use crate::{Client, Error};
use core::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
pub use tonic::Status;
use tonic::Streaming;

/// Chunks that wait to be sent.
const QUEUE: usize = 4;

impl Client {
    /// Starts an export.
    ///
    /// # Errors
    /// NOT_FOUND, or INVALID_ARGUMENT for a missing or wrong passphrase.
    pub async fn export_image(
        &self,
        request: &ExportRequest,
    ) -> Result<Streaming<ExportResponse>, Error> {
        let attempt = |channel, left| async move {
            TransferClient::new(channel).export_image(self.request(request.clone(), left)).await
        };
        self.call("ExportImage", Scope::Leader, Duration::ZERO, attempt).await
    }

    /// Starts an import. Returns the channel for the chunks and the end, and the response.
    ///
    /// # Errors
    /// As for [`Self::create_volume`].
    pub async fn import_image(
        &self,
        begin: &ImportBegin,
    ) -> Result<(mpsc::Sender<Part>, Streaming<Volume>), Error> {
        let attempt = |channel, left| async move {
            let (sender, rest) = mpsc::channel(QUEUE);
            let parts =
                tokio_stream::once(Part::Begin(begin.clone())).chain(ReceiverStream::new(rest));
            let request = self.request(parts.map(|part| ImportRequest { part: Some(part) }), left);
            let response = TransferClient::new(channel).import_image(request).await?;
            Ok(response.map(|response| (sender, response)))
        };
        self.call("ImportImage", Scope::Leader, Duration::ZERO, attempt).await
    }
}
