//! The calls of `transfer.proto`. The client's deadline and retries cover only their start.

use crate::api::import_request::Part;
use crate::api::transfer_client::TransferClient;
use crate::api::{
    DescribeSnapshotRequest, DescribeSnapshotResponse, ExportRequest, ExportResponse, ImageChunk,
    ImportBegin, ImportRequest, ReadSnapshotRequest, RecordBackupRequest, ReportJobsRequest,
    RestoreBegin, Volume,
};
use crate::route::Scope;
use crate::{Client, Error};
use core::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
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
            let (sender, parts) = parts(Part::Begin(begin.clone()));
            let response =
                TransferClient::new(channel).import_image(self.request(parts, left)).await?;
            Ok(response.map(|response| (sender, response)))
        };
        self.call("ImportImage", Scope::Leader, Duration::ZERO, attempt).await
    }

    /// Like [`Self::import_image`], for a backup.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if the volume is complete.
    pub async fn restore_volume(
        &self,
        begin: &RestoreBegin,
    ) -> Result<(mpsc::Sender<Part>, Streaming<Volume>), Error> {
        let attempt = |channel, left| async move {
            let (sender, parts) = parts(Part::Restore(begin.clone()));
            let response =
                TransferClient::new(channel).restore_volume(self.request(parts, left)).await?;
            Ok(response.map(|response| (sender, response)))
        };
        self.call("RestoreVolume", Scope::Leader, Duration::ZERO, attempt).await
    }

    /// Returns a snapshot with its volume and wrapped key.
    ///
    /// # Errors
    /// NOT_FOUND.
    pub async fn describe_snapshot(
        &self,
        request: &DescribeSnapshotRequest,
    ) -> Result<DescribeSnapshotResponse, Error> {
        let attempt = |channel, left| async move {
            TransferClient::new(channel)
                .describe_snapshot(self.request(request.clone(), left))
                .await
        };
        self.call("DescribeSnapshot", Scope::Leader, Duration::ZERO, attempt).await
    }

    /// Starts to read regions of a snapshot, as they are stored.
    ///
    /// # Errors
    /// NOT_FOUND.
    pub async fn read_snapshot(
        &self,
        request: &ReadSnapshotRequest,
    ) -> Result<Streaming<ImageChunk>, Error> {
        let attempt = |channel, left| async move {
            TransferClient::new(channel).read_snapshot(self.request(request.clone(), left)).await
        };
        self.call("ReadSnapshot", Scope::Leader, Duration::ZERO, attempt).await
    }

    /// Records when a volume was backed up, or when it should be.
    ///
    /// # Errors
    /// NOT_FOUND.
    pub async fn record_backup(&self, request: &RecordBackupRequest) -> Result<(), Error> {
        let attempt = |channel, left| async move {
            TransferClient::new(channel).record_backup(self.request(request.clone(), left)).await
        };
        self.call("RecordBackup", Scope::Leader, Duration::ZERO, attempt).await.map(drop)
    }

    /// Tells the leader all schedules and restores that fail.
    pub async fn report_jobs(&self, request: &ReportJobsRequest) -> Result<(), Error> {
        let attempt = |channel, left| async move {
            TransferClient::new(channel).report_jobs(self.request(request.clone(), left)).await
        };
        self.call("ReportJobs", Scope::Leader, Duration::ZERO, attempt).await.map(drop)
    }
}

/// A stream of `first`, and of all that is sent afterwards.
fn parts(first: Part) -> (mpsc::Sender<Part>, impl Stream<Item = ImportRequest>) {
    let (sender, rest) = mpsc::channel(QUEUE);
    let parts = tokio_stream::once(first).chain(ReceiverStream::new(rest));
    (sender, parts.map(|part| ImportRequest { part: Some(part) }))
}
