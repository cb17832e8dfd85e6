//! Reads a snapshot through the control API.

use crate::error::{Error, Result};
use crate::source::{Segment, Source};
use client::Client;
use client::api::{DescribeSnapshotRequest, ImageChunk, ListRangesRequest, ReadSnapshotRequest};
use core::time::Duration;
use manifest::Manifest;
use std::collections::BTreeMap;
use std::time::Instant;
use tokio::runtime::Handle;
use tonic::{Code, Status, Streaming};
use types::{REGION, crc32c};

/// How long a transfer is retried without progress. It covers an election and a fence.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// Repeats `attempt` after errors of the cluster that may pass.
pub(crate) fn retrying<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    use Code::{
        Aborted, Cancelled, DeadlineExceeded, FailedPrecondition, Internal, Unavailable, Unknown,
    };
    let mut failing_since = None;
    loop {
        let began = Instant::now();
        let status = match attempt() {
            Err(Error::Cluster(status)) => status,
            result => return result,
        };
        // An attempt that has lasted this long has made progress.
        if began.elapsed() > RETRY_TIMEOUT {
            failing_since = None;
        }
        let may_pass = matches!(
            status.code(),
            Aborted
                | Cancelled
                | DeadlineExceeded
                | FailedPrecondition
                | Internal
                | Unavailable
                | Unknown
        );
        if !may_pass || failing_since.get_or_insert_with(Instant::now).elapsed() > RETRY_TIMEOUT {
            return Err(status.into());
        }
        tracing::info!("retrying: {}", status.message());
        std::thread::sleep(RETRY_BACKOFF);
    }
}

/// A snapshot in a cluster. It needs only the calls that a data mover's certificate allows.
pub struct SnapshotSource {
    client: Client,
    /// For the data, which come from a node with a replica if possible.
    replicas: Client,
    manifest: Manifest,
    /// In bytes per second.
    pub bandwidth_limit: Option<u64>,
}

impl SnapshotSource {
    /// `labels` has the labels of claims, by `namespace/name`.
    ///
    /// # Errors
    /// [`Error::Cluster`].
    pub fn open(
        client: &Client,
        snapshot_id: &str,
        schedule: &str,
        labels: &BTreeMap<String, BTreeMap<String, String>>,
    ) -> Result<Self> {
        let request = DescribeSnapshotRequest { snapshot_id: snapshot_id.into() };
        let found = Handle::current().block_on(client.describe_snapshot(&request))?;
        let volume = found.volume.unwrap_or_default();
        let replicas = Handle::current().block_on(client.for_replicas_of(&volume));
        let manifest = Manifest::of(volume, found.snapshot.unwrap_or_default(), found.wrapped_key);
        let labels = labels.get(&manifest.claim).cloned().unwrap_or_default();
        Ok(Self {
            client: client.clone(),
            replicas,
            manifest: Manifest {
                labels,
                cluster: found.cluster_id,
                schedule: schedule.into(),
                ..manifest
            },
            bandwidth_limit: None,
        })
    }

    /// Reads the first of `segments`. After an error, `stream` is `None`.
    async fn next(
        &self,
        stream: &mut Option<Streaming<ImageChunk>>,
        segments: &[u32],
    ) -> Result<Segment> {
        let mut chunks = match stream.take() {
            Some(chunks) => chunks,
            None => {
                let request = ReadSnapshotRequest {
                    snapshot_id: self.manifest.snapshot_id.clone(),
                    regions: segments.to_vec(),
                    bandwidth_limit: self.bandwidth_limit.unwrap_or_default(),
                    list_lost: true,
                };
                self.replicas.read_snapshot(&request).await?
            }
        };
        let ImageChunk { offset, data, crc32c: crc, lost_offsets } =
            chunks.message().await?.unwrap_or_default();
        let expected_offset = u64::from(segments[0]) * REGION;
        if offset != expected_offset || data.len() as u64 != REGION || crc != crc32c(&data) {
            return Err(Status::aborted("a segment was damaged in transit").into());
        }
        *stream = Some(chunks);
        Ok(Segment { data, lost_offsets })
    }
}

impl Source for SnapshotSource {
    fn manifest(&self) -> Manifest {
        self.manifest.clone()
    }

    fn changed(&self, base: &str) -> Result<Option<Vec<u32>>> {
        let mut segments = Vec::new();
        let mut next = Some(0);
        while let Some(offset) = next {
            let request = ListRangesRequest {
                snapshot_id: self.manifest.snapshot_id.clone(),
                base_snapshot_id: base.into(),
                offset,
            };
            let page = match Handle::current().block_on(self.client.list_ranges(request)) {
                Err(error) if error.code() == Code::NotFound => return Ok(None),
                page => page?,
            };
            for range in &page.ranges {
                let first = (range.offset / REGION) as u32;
                let end = ((range.offset + range.length) / REGION) as u32;
                segments.extend(first..end);
            }
            next = page.next;
        }
        Ok(Some(segments))
    }

    fn read<'a>(&'a self, segments: &'a [u32]) -> Box<dyn Iterator<Item = Result<Segment>> + 'a> {
        let mut stream = None;
        Box::new((0..segments.len()).map(move |index| {
            retrying(|| Handle::current().block_on(self.next(&mut stream, &segments[index..])))
        }))
    }
}
