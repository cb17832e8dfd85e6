//! Reads a snapshot from the data ports of its replicas. A snapshot never changes, so this needs no
//! engine, and any replica can take over at any point.

use crate::attach::record_loss;
use crate::export::reader_session::ReaderSession;
use crate::node::Node;
use core::time::Duration;
use metadata::{Replica, Snapshot, SnapshotState};
use policy::snapshot::readable_replicas;
use runtime::{Instant, sleep, timeout};
use std::collections::BTreeMap;
use std::io;
use tonic::{Code, Status};
use types::{
    BLOCK, Buf, BufMut, ErrorCode, LostBlocks, NodeId, REGION, ReplicaId, SnapshotId, VolumeId,
    crc32c,
};
use wire::{Reply, Request, WireError};

/// The next replica is tried if one does not reply for this long.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// While no replica replies in time, the timeout doubles up to this value. A disk may need 30 s to report a
/// bad sector, and the store reads it twice.
const MAX_REPLY_TIMEOUT: Duration = Duration::from_secs(80);
/// How long a request is retried, which is enough for the restart of a daemon.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// One page of a list of regions.
pub(crate) struct RegionPage {
    pub regions: Vec<u32>,
    /// The region at which the next page starts; `None` on the last page.
    pub next: Option<u32>,
}

/// The contents of one region.
pub(crate) struct RegionData {
    pub data: Buf,
    /// The offsets in the snapshot of the blocks that are zeros in `data` because they are unreadable.
    pub unreadable: Vec<u64>,
}

pub(crate) struct SnapshotReader<'n> {
    node: &'n Node,
    snapshot: SnapshotId,
    sessions: BTreeMap<ReplicaId, ReaderSession>,
    /// The answers of [`Self::is_verified`].
    verified: BTreeMap<ReplicaId, bool>,
    /// The node that answered last, or at first this one.
    preferred: NodeId,
}

impl<'n> SnapshotReader<'n> {
    pub fn new(node: &'n Node, snapshot: SnapshotId) -> Self {
        Self {
            node,
            snapshot,
            sessions: BTreeMap::new(),
            verified: BTreeMap::new(),
            preferred: node.config.node,
        }
    }

    /// The snapshot's current record; ABORTED if it was deleted.
    pub fn record(&self) -> Result<Snapshot, Status> {
        let record = self.node.meta.state().snapshots.get(&self.snapshot).cloned();
        record.filter(|record| record.state == SnapshotState::Ready).ok_or_else(|| {
            Status::aborted("the snapshot was deleted, by a user or by a new leader; try again")
        })
    }

    /// One page of the regions from `first` on that may differ from `base`, or else from zeros.
    pub async fn regions(
        &mut self,
        base: Option<SnapshotId>,
        first: u32,
    ) -> Result<RegionPage, Status> {
        let request = match base {
            Some(base) => Request::Changed { base, snapshot: self.snapshot, first },
            None => Request::Allocated { snapshot: Some(self.snapshot), first, count: u32::MAX },
        };
        self.ask(&request, &[], |reply| as_page(reply, first)).await
    }

    /// Reads the region at `offset`. The replicas may have different bad blocks, so it may be put together
    /// from several.
    ///
    /// The regions at the offsets `ahead` are requested too. The caller must ask for them next, and without
    /// waiting for anything else: a reply that stays in its socket looks like congestion to its sender.
    pub async fn region(&mut self, offset: u64, ahead: &[u64]) -> Result<RegionData, Status> {
        match self.read(offset, ahead, REGION as u32).await {
            Err(status) if status.code() == Code::DataLoss => {}
            read => return Ok(RegionData { data: read?, unreadable: Vec::new() }),
        }
        let mut data = BufMut::zeroed(REGION as usize);
        let mut unreadable = Vec::new();
        let offsets = (offset..).step_by(BLOCK as usize);
        for (block, at) in data.as_mut_slice().chunks_mut(BLOCK as usize).zip(offsets) {
            match self.read(at, &[], BLOCK as u32).await {
                Ok(read) => block.copy_from_slice(read.as_slice()),
                Err(status) if status.code() == Code::DataLoss => unreadable.push(at),
                Err(status) => return Err(status),
            }
        }
        if self.can_ask_all()? {
            let lost = LostBlocks::at(Some(self.snapshot), &unreadable);
            record_loss(self.node, self.record()?.volume, 0..0, &lost).await;
        }
        Ok(RegionData { data: data.freeze(), unreadable })
    }

    /// Whether all in-sync replicas are up. Otherwise an unreadable block need not be lost.
    pub fn can_ask_all(&self) -> Result<bool, Status> {
        let record = self.record()?;
        let state = self.node.meta.state();
        let in_sync = state.volumes.get(&record.volume).map_or(0, |volume| volume.isr.len());
        Ok(readable_replicas(&state, &record).count() >= in_sync)
    }

    /// Reads `len` bytes; DATA_LOSS if they are corrupt or unreadable on every replica that is up.
    async fn read(&mut self, offset: u64, ahead: &[u64], len: u32) -> Result<Buf, Status> {
        let snapshot = self.snapshot;
        let request = |offset| Request::ReadSnapshot { snapshot, offset, len };
        let ahead = Vec::from_iter(ahead.iter().copied().map(request));
        self.ask(&request(offset), &ahead, |reply| as_data(reply, len)).await
    }

    /// Sends `request` to one replica after another, in rounds, until `accept` takes a reply.
    ///
    /// # Errors
    /// DATA_LOSS if, in one round, every replica that is up reports a bad block. ABORTED if the snapshot was
    /// deleted. UNAVAILABLE when the retries have run out.
    async fn ask<T>(
        &mut self,
        request: &Request,
        ahead: &[Request],
        accept: impl Fn(Reply) -> Option<T>,
    ) -> Result<T, Status> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut reply_timeout = REPLY_TIMEOUT;
        let mut reason = "none of its nodes is up".to_owned();
        loop {
            let record = self.record()?;
            let mut replicas: Vec<Replica> =
                readable_replicas(&self.node.meta.state(), &record).copied().collect();
            replicas.sort_by_key(|replica| replica.node != self.preferred);
            self.prefer_verified(record.volume, &mut replicas).await;
            let mut unreadable = 0;
            let mut is_slow = false;
            for replica in &replicas {
                let reply =
                    timeout(reply_timeout, self.exchange(record.volume, replica, request, ahead))
                        .await;
                is_slow |= reply.is_err();
                match reply.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                    Ok(Reply::Failed(WireError::Checksum { .. } | WireError::Disk { .. })) => {
                        unreadable += 1
                    }
                    Ok(Reply::Failed(error)) => reason = error.to_string(),
                    Ok(reply) => {
                        if let Some(result) = accept(reply) {
                            self.preferred = replica.node;
                            return Ok(result);
                        }
                        reason = "a reply does not match its request".to_owned();
                    }
                    Err(error) => reason = error.to_string(),
                }
            }
            if unreadable > 0 && unreadable == replicas.len() {
                return Err(Status::data_loss("no replica can read the data"));
            }
            if is_slow && reply_timeout < MAX_REPLY_TIMEOUT {
                reply_timeout *= 2;
            } else if Instant::now() >= deadline {
                let message = format!("snapshot {} cannot be read: {reason}", self.snapshot);
                return Err(Status::unavailable(ErrorCode::NoReplicaAvailable.tag(message)));
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Moves a replica with trusted checksums to the front. A snapshot that was taken soon after a crash has
    /// unverified blocks, and a backup would keep their bit rot.
    async fn prefer_verified(&mut self, volume: VolumeId, replicas: &mut [Replica]) {
        if replicas.len() < 2 {
            return;
        }
        for _ in 0..replicas.len() {
            if self.is_verified(volume, &replicas[0]).await {
                return;
            }
            replicas.rotate_left(1);
        }
    }

    /// Whether the replica had no unverified region when it was first asked.
    async fn is_verified(&mut self, volume: VolumeId, replica: &Replica) -> bool {
        if let Some(known) = self.verified.get(&replica.replica) {
            return *known;
        }
        let request = Request::Unverified { first: 0 };
        let reply = timeout(REPLY_TIMEOUT, self.exchange(volume, replica, &request, &[])).await;
        let is_verified =
            matches!(reply, Ok(Ok(Reply::Regions { regions, .. })) if regions.is_empty());
        self.verified.insert(replica.replica, is_verified);
        is_verified
    }

    /// A session is kept only after its reply, so a late reply never answers another request.
    async fn exchange(
        &mut self,
        volume: VolumeId,
        replica: &Replica,
        request: &Request,
        ahead: &[Request],
    ) -> io::Result<Reply> {
        let kept = self.sessions.remove(&replica.replica).filter(|kept| kept.accepts(request));
        // What was requested ahead from another replica is not needed any more.
        self.sessions.retain(|_, other| other.is_idle());
        let mut session = match kept {
            Some(session) => session,
            None => ReaderSession::open(self.node, volume, replica).await?,
        };
        let reply = session.request(request, ahead).await?;
        self.sessions.insert(replica.replica, session);
        Ok(reply)
    }
}

/// The page in a reply to a listing from the region `first`. It must advance, or the listing would never end.
fn as_page(reply: Reply, first: u32) -> Option<RegionPage> {
    match reply {
        Reply::Regions { regions, next } if next.is_none_or(|next| next > first) => {
            Some(RegionPage { regions, next })
        }
        _ => None,
    }
}

/// The data in a reply to a read of `len` bytes, if they are complete and match their checksum.
fn as_data(reply: Reply, len: u32) -> Option<Buf> {
    match reply {
        Reply::Data { data, crc }
            if data.len() == len as usize && crc32c(data.as_slice()) == crc =>
        {
            Some(data)
        }
        _ => None,
    }
}
