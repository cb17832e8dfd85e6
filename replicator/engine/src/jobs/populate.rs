//! Populates a new volume from a snapshot, for a restore or a clone (R26).
//!
//! A new volume reads as zeros, so only the snapshot's allocated regions are read, and only
//! non-zero chunks are written. The writes take the normal foreground path. A snapshot never
//! changes, so any reachable replica of it can be read, and another one can take over at any point.

use crate::api::{LinkId, Output, PopulateSource};
use crate::core::{Context, Core, Event, Phase, RECONNECT_BACKOFF, Requester};
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{BlockOp, BlockResult, Epoch, Instant, REGION, crc32c, is_zeros};
use wire::{Hello, Reply, Request, Role};

/// The size of one read, in bytes.
const CHUNK: u64 = 256 << 10;
/// The maximum number of chunks being read or written.
const WINDOW: usize = 16;
/// The next replica is tried if the current one does not reply for this long.
const REPLY_TIMEOUT: Duration = Duration::from_secs(6);
/// Populating fails after this many consecutive attempts without progress.
const MAX_ATTEMPTS: u32 = 8;

/// Populates the volume from one snapshot at a time, over a separate link.
#[derive(Default)]
pub struct Populator {
    transfer: Option<Transfer>,
    last_write: u64,
}

/// The state of a running transfer.
#[derive(Debug)]
struct Transfer {
    ticket: u64,
    source: PopulateSource,
    /// The index in `source.replicas` of the replica being read.
    replica: usize,
    failures: u32,
    /// How often reading each chunk has failed, by offset.
    refused: BTreeMap<u64, u32>,
    link: Option<LinkId>,
    up: bool,
    retry: Instant,
    heard: Instant,
    next_seq: u64,
    /// The unanswered requests, by sequence number.
    requested: BTreeMap<u64, Requested>,
    /// The region at which listing continues, or `None` if no further page is to be requested now.
    unlisted: Option<u32>,
    /// Allocated regions that have been listed but not started.
    regions: VecDeque<u32>,
    /// The chunks to read next, as offset and length.
    chunks: VecDeque<(u64, u64)>,
    /// The writes in flight. They are numbered, because a write of an aborted transfer may complete
    /// during this one.
    writes: BTreeSet<u64>,
}

/// A request to a replica of the snapshot.
#[derive(Clone, Copy, Debug)]
enum Requested {
    /// List the allocated regions, starting at this one.
    Regions(u32),
    /// Read a chunk, given as offset and length.
    Chunk(u64, u64),
}

impl Transfer {
    /// The next request to send, if there is one now.
    fn next(&mut self) -> Option<Requested> {
        if self.chunks.is_empty()
            && let Some(region) = self.regions.pop_front()
        {
            let start = u64::from(region) * REGION;
            let end = (start + REGION).min(self.source.size);
            let chunks = (start..end).step_by(CHUNK as usize);
            self.chunks.extend(chunks.map(|at| (at, CHUNK.min(end - at))));
        }
        if let Some((offset, len)) = self.chunks.pop_front() {
            return Some(Requested::Chunk(offset, len));
        }
        self.unlisted.take().map(Requested::Regions)
    }
}

impl Populator {
    /// The lowest offset that has not been read yet, and the size of the source.
    pub fn progress(&self) -> Option<(u64, u64)> {
        let transfer = self.transfer.as_ref()?;
        let start = |region: &u32| u64::from(*region) * REGION;
        let requested = transfer.requested.values().map(|requested| match requested {
            Requested::Regions(from) => start(from),
            Requested::Chunk(offset, _) => *offset,
        });
        let chunks = transfer.chunks.iter().map(|(offset, _)| *offset);
        let regions = transfer.regions.front().into_iter().chain(&transfer.unlisted).map(start);
        Some((
            requested.chain(chunks).chain(regions).fold(transfer.source.size, u64::min),
            transfer.source.size,
        ))
    }

    pub fn start(&mut self, core: &mut Core, ticket: u64, source: PopulateSource) {
        let refused = match core.phase() {
            Phase::Active if source.replicas.is_empty() => Some("no replica has the snapshot"),
            Phase::Active if source.size > core.config().size => Some("the volume is too small"),
            Phase::Active if self.transfer.is_none() => None,
            Phase::Active => Some("the volume is already being populated"),
            _ => Some("the volume is not active"),
        };
        if let Some(reason) = refused {
            return core.emit(Output::Populated { ticket, result: Err(reason.to_owned()) });
        }
        // Prefer a replica on this node.
        let near = source.replicas.iter().position(|replica| replica.address.is_none());
        self.transfer = Some(Transfer {
            ticket,
            replica: near.unwrap_or(0),
            source,
            failures: 0,
            refused: BTreeMap::new(),
            link: None,
            up: false,
            retry: core.now(),
            heard: core.now(),
            next_seq: 0,
            requested: BTreeMap::new(),
            unlisted: Some(0),
            regions: VecDeque::new(),
            chunks: VecDeque::new(),
            writes: BTreeSet::new(),
        });
        self.tick(core);
    }

    pub fn owns(&self, link: LinkId) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.link == Some(link))
    }

    pub fn tick(&mut self, core: &mut Core) {
        let Some(transfer) = &self.transfer else { return };
        if transfer.link.is_none() {
            if transfer.retry <= core.now() {
                self.connect(core);
            }
        } else if (!transfer.up || !transfer.requested.is_empty())
            && core.now().since(transfer.heard) > REPLY_TIMEOUT
        {
            self.link_closed(core);
        }
    }

    fn connect(&mut self, core: &mut Core) {
        let link = core.new_link();
        let (cluster, process) = (core.config().cluster, core.config().process);
        let (epoch, instance) = (core.config().epoch, core.config().instance);
        let Some(transfer) = &mut self.transfer else { return };
        let Some(replica) = transfer.source.replicas.get(transfer.replica) else { return };
        transfer.link = Some(link);
        transfer.heard = core.now();
        let hello = Hello {
            cluster,
            to: replica.node,
            pool: replica.pool,
            volume: transfer.source.volume,
            replica: replica.replica,
            incarnation: replica.incarnation,
            // A snapshot never changes, so even an older image of the replica is fine if it has it.
            sealed: Epoch(0),
            epoch,
            instance,
            process,
            role: Role::Reader,
        };
        core.emit(Output::Connect { link, address: replica.address, hello });
    }

    pub fn connected(&mut self, core: &mut Core) {
        if let Some(transfer) = &mut self.transfer {
            transfer.up = true;
            transfer.heard = core.now();
        }
        self.advance(core);
    }

    /// Requeues the unanswered requests and switches to the next replica, after a disconnect or an
    /// error.
    pub fn link_closed(&mut self, core: &mut Core) {
        let Some(transfer) = &mut self.transfer else { return };
        if let Some(link) = transfer.link.take() {
            core.emit(Output::Disconnect { link });
        }
        transfer.up = false;
        for requested in core::mem::take(&mut transfer.requested).into_values() {
            match requested {
                Requested::Regions(first) => transfer.unlisted = Some(first),
                Requested::Chunk(offset, len) => transfer.chunks.push_front((offset, len)),
            }
        }
        transfer.failures += 1;
        transfer.replica = (transfer.replica + 1) % transfer.source.replicas.len();
        transfer.retry = core.now().after(RECONNECT_BACKOFF);
        if transfer.failures >= MAX_ATTEMPTS {
            let snapshot = transfer.source.snapshot;
            let reason =
                format!("snapshot {snapshot} could not be read completely from any replica");
            self.end(core, Err(reason));
        }
    }

    fn advance(&mut self, core: &mut Core) {
        let Some(transfer) = &mut self.transfer else { return };
        let Some(link) = transfer.link.filter(|_| transfer.up) else { return };
        while transfer.requested.len() + transfer.writes.len() < WINDOW {
            let Some(requested) = transfer.next() else { break };
            transfer.next_seq += 1;
            if transfer.requested.is_empty() {
                transfer.heard = core.now();
            }
            transfer.requested.insert(transfer.next_seq, requested);
            let snapshot = transfer.source.snapshot;
            let request = match requested {
                Requested::Regions(first) => {
                    Request::Allocated { snapshot: Some(snapshot), first, count: u32::MAX }
                }
                Requested::Chunk(offset, len) => {
                    Request::ReadSnapshot { snapshot, offset, len: len as u32 }
                }
            };
            core.emit(Output::Send { link, seq: transfer.next_seq, request, background: false });
        }
        if transfer.requested.is_empty() && transfer.writes.is_empty() {
            self.end(core, Ok(()));
        }
    }

    /// Handles the result of the write with this number.
    pub fn written(&mut self, core: &mut Core, number: u64, result: BlockResult) {
        let Some(transfer) = &mut self.transfer else { return };
        if !transfer.writes.remove(&number) {
            return;
        }
        match result {
            Ok(_) => self.advance(core),
            Err(error) => self.end(core, Err(format!("a write failed: {error}"))),
        }
    }

    pub fn end(&mut self, core: &mut Core, result: Result<(), String>) {
        let Some(Transfer { ticket, link, .. }) = self.transfer.take() else { return };
        if let Some(link) = link {
            core.emit(Output::Disconnect { link });
        }
        core.emit(Output::Populated { ticket, result });
    }
}

/// Handles a reply from the snapshot's replica.
pub fn replied(cx: &mut impl Context<Populator>, seq: u64, reply: Reply) {
    let (own, core) = cx.split();
    let Some(transfer) = &mut own.transfer else { return };
    transfer.heard = core.now();
    match (transfer.requested.get(&seq).copied(), reply) {
        (Some(Requested::Regions(first)), Reply::Regions { regions, next })
            if next.is_none_or(|next| next > first) =>
        {
            transfer.requested.remove(&seq);
            transfer.failures = 0;
            let within = |region: &u32| u64::from(*region) * REGION < transfer.source.size;
            transfer.regions.extend(regions.into_iter().filter(within));
            transfer.unlisted = next;
        }
        (Some(Requested::Chunk(offset, len)), Reply::Data { data, crc })
            if data.len() as u64 == len && crc32c(data.as_slice()) == crc =>
        {
            transfer.requested.remove(&seq);
            transfer.refused.remove(&offset);
            transfer.failures = 0;
            if !is_zeros(data.as_slice()) {
                own.last_write += 1;
                transfer.writes.insert(own.last_write);
                let requester = Requester::Populate(own.last_write);
                cx.raise(Event::ChunkFetched(
                    requester,
                    BlockOp::Write { offset, data, fua: false },
                ));
            }
        }
        (requested, _) => {
            if let Some(Requested::Chunk(offset, _)) = requested {
                let refused = transfer.refused.entry(offset).or_default();
                *refused += 1;
                // Progress on other chunks must not keep an unreadable one from ending the
                // transfer.
                transfer.failures = transfer.failures.max(*refused - 1);
            }
            return own.link_closed(core);
        }
    }
    let (own, core) = cx.split();
    own.advance(core);
}
