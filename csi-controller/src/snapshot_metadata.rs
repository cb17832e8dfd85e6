//! The CSI SnapshotMetadata service: the allocated and changed ranges of snapshots, for backup tools
//! (docs/internals/decisions/snapshots.md).

use crate::controller::Answer;
use crate::convert::to_wire;
use client::Client;
use client::api::{ByteRange, ListRangesRequest, ListRangesResponse};
use csi_common::{RequestError, from_client, snapshot_id_in};
use futures::{TryStreamExt as _, stream};
use proto::csi::snapshot_metadata_server::SnapshotMetadata;
use proto::csi::{
    BlockMetadata, BlockMetadataType, GetMetadataAllocatedRequest, GetMetadataAllocatedResponse,
    GetMetadataDeltaRequest, GetMetadataDeltaResponse,
};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};
use types::{ErrorCode, SnapshotId};

/// Ranges per message, if the caller sets no limit.
const DEFAULT_RESULTS: usize = 4096;

/// Implements the SnapshotMetadata service.
pub struct MetadataService(Client);

impl MetadataService {
    #[must_use]
    pub fn new(client: &Client) -> Self {
        Self(client.clone())
    }

    /// Fetches each page only when the caller has consumed the previous one.
    fn ranges(
        &self,
        snapshot: SnapshotId,
        base: Option<SnapshotId>,
        offset: i64,
        max_results: i32,
    ) -> Result<BoxStream<GetMetadataDeltaResponse>, Status> {
        let offset = u64::try_from(offset).map_err(|_| {
            let message =
                format!("starting_offset {offset} is negative; accepted: 0 to the snapshot's size");
            Status::out_of_range(ErrorCode::InvalidParameter.tag(message))
        })?;
        let limit = match usize::try_from(max_results) {
            Ok(0) => DEFAULT_RESULTS,
            Ok(limit) => limit,
            Err(_) => {
                return Err(RequestError::invalid(
                    "max_results",
                    &max_results.to_string(),
                    "0 or more",
                )
                .into());
            }
        };
        let pages =
            stream::try_unfold((self.0.clone(), Some(offset)), move |(client, next)| async move {
                let Some(offset) = next else { return Ok::<_, Status>(None) };
                let base_snapshot_id = base.map(|id| id.to_string()).unwrap_or_default();
                let request = ListRangesRequest {
                    snapshot_id: snapshot.to_string(),
                    base_snapshot_id,
                    offset,
                };
                let page = client.list_ranges(request).await.map_err(|e| from_client(&e))?;
                let messages =
                    stream::iter(messages(&page, limit).into_iter().map(Ok::<_, Status>));
                Ok(Some((messages, (client, page.next))))
            });
        Ok(Box::pin(pages.try_flatten()))
    }
}

fn messages(page: &ListRangesResponse, limit: usize) -> Vec<GetMetadataDeltaResponse> {
    let block = |range: &ByteRange| BlockMetadata {
        byte_offset: to_wire(range.offset),
        size_bytes: to_wire(range.length),
    };
    let message = |ranges: &[ByteRange]| GetMetadataDeltaResponse {
        block_metadata_type: BlockMetadataType::VariableLength.into(),
        volume_capacity_bytes: to_wire(page.size_bytes),
        block_metadata: ranges.iter().map(block).collect(),
    };
    // Even a stream without ranges must tell the capacity.
    if page.ranges.is_empty() && page.next.is_none() {
        return vec![message(&[])];
    }
    page.ranges.chunks(limit).map(message).collect()
}

#[tonic::async_trait]
impl SnapshotMetadata for MetadataService {
    async fn get_metadata_allocated(
        &self,
        request: Request<GetMetadataAllocatedRequest>,
    ) -> Answer<BoxStream<GetMetadataAllocatedResponse>> {
        let request = request.into_inner();
        let snapshot = snapshot_id_in("snapshot_id", &request.snapshot_id)?;
        let ranges = self.ranges(snapshot, None, request.starting_offset, request.max_results)?;
        Ok(Response::new(Box::pin(ranges.map_ok(|delta| GetMetadataAllocatedResponse {
            block_metadata_type: delta.block_metadata_type,
            volume_capacity_bytes: delta.volume_capacity_bytes,
            block_metadata: delta.block_metadata,
        }))))
    }

    async fn get_metadata_delta(
        &self,
        request: Request<GetMetadataDeltaRequest>,
    ) -> Answer<BoxStream<GetMetadataDeltaResponse>> {
        let request = request.into_inner();
        let base = snapshot_id_in("base_snapshot_id", &request.base_snapshot_id)?;
        let target = snapshot_id_in("target_snapshot_id", &request.target_snapshot_id)?;
        self.ranges(target, Some(base), request.starting_offset, request.max_results)
            .map(Response::new)
    }
}
