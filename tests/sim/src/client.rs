//! Clients: pods that attach a volume and do random I/O on it. Like a real pod, a client on a
//! partitioned node keeps running until it gets errors.
//!
//! In a migration (R36) the source's client does not stop for the target's, as if both guests ran by
//! mistake. The reads of both are checked against the same history, and a device without an engine must
//! not acknowledge a write.

mod lifecycle;
mod state;

pub use state::{Client, Phase};

use crate::check::epochs::{self, RequestKind};
use crate::clock::{MS, SEC, Time};
use crate::content::{Stamp, parse, payload};
use crate::counters::Counter;
use crate::devices::Reply;
use crate::event::Event;
use crate::plan::{Theme, Trigger};
use crate::world::World;
use core::ops::Range;
use core::time::Duration;
use engine::Engine;
use state::{Kind, Op};
use types::{BLOCK, BlockOp, Epoch, IoId, REGION, SECTOR};

/// Tolerance on top of the timeout of R4: two ticks of an engine's timer.
const SLACK: Duration = Duration::from_millis(1500);

/// Mean interval between the requests of a client that is not slowed down.
const NORMAL_INTERVAL: Time = 120 * MS;
/// Maximum interval between the requests of a client.
const MAX_INTERVAL: Time = 4 * SEC;
const REGION_BLOCKS: u32 = (REGION / BLOCK) as u32;

/// The sectors that `op` changes.
fn sectors(op: &BlockOp) -> Range<u32> {
    let (offset, len) = match op {
        BlockOp::Write { offset, data, .. } => (*offset, data.len() as u64),
        BlockOp::Discard { offset, len } | BlockOp::WriteZeroes { offset, len, .. } => {
            (*offset, *len)
        }
        BlockOp::Read { .. } | BlockOp::Flush | BlockOp::Allocation { .. } => (0, 0),
    };
    (offset / SECTOR) as u32..((offset + len) / SECTOR) as u32
}

impl World {
    /// Returns the index of the new client.
    fn add_client(&mut self, client: Client) -> usize {
        self.clients.push(client);
        self.clients.len() - 1
    }

    /// The pod exits, and its in-flight requests never complete.
    pub(crate) fn end_client(&mut self, client: usize, next: Phase) {
        let this = &mut self.clients[client];
        this.phase = next;
        for (id, op) in std::mem::take(&mut this.in_flight) {
            self.ios.remove(&id);
            if let Kind::Read { .. } = op.kind {
                self.checks.blocks[this.volume].read_fails(id.0);
            }
        }
    }

    /// Resubmits the in-flight requests, as the kernel does after a resume.
    fn resubmit(&mut self, client: usize, epoch: Epoch) {
        let volume = self.clients[client].volume;
        let ops = std::mem::take(&mut self.clients[client].in_flight);
        for (id, op) in ops {
            if let Kind::Read { .. } = op.kind {
                self.checks.blocks[volume].read_fails(id.0);
            }
            let zeros = matches!(op.request, BlockOp::Discard { .. } | BlockOp::WriteZeroes { .. });
            self.submit(client, id, epoch, op.kind, zeros, op.request);
        }
    }

    /// Called when the target of a migration has an engine. Only now can its writes take effect.
    pub(crate) fn switch_client(&mut self, client: usize, epoch: Epoch) {
        let now = self.local(self.clients[client].node);
        let this = &mut self.clients[client];
        if let Phase::Active(current) | Phase::Leaving(current) = &mut this.phase {
            *current = epoch;
        }
        let blocks = &mut self.checks.blocks[this.volume];
        for (id, op) in &mut this.in_flight {
            op.since = now;
            if let Kind::Write { .. } = op.kind {
                let zeros = !matches!(op.request, BlockOp::Write { .. });
                blocks.write_begins(id.0, sectors(&op.request), zeros, epoch);
                op.newest = blocks.newest();
                op.diverted = false;
            }
        }
    }

    /// Whether the client's device has no engine, because its volume is migrating.
    fn is_diverted(&self, client: usize) -> bool {
        let this = &self.clients[client];
        self.has_diversion(this.node, self.checks.volumes[this.volume])
    }

    /// Submits a client's next requests.
    pub(crate) fn client_due(&mut self, client: usize) {
        let this = &self.clients[client];
        let Phase::Active(epoch) = this.phase else { return };
        let n = this.node;
        let run = this.run;
        let gap = this.gap;
        let depth = this.depth;
        if !self.is_run(n, run) {
            return;
        }
        // Some migrations are aborted.
        if self.is_diverted(client) && (self.healing || self.rng.one_in(150)) {
            return self.clients[client].terminate();
        }
        // The liveness check at the end should not depend on how rarely a client writes.
        let gap = if self.healing { gap.min(NORMAL_INTERVAL) } else { gap };
        let pause =
            if self.rng.one_in(40) { self.rng.below(40 * gap) } else { self.rng.below(2 * gap) };
        let burst = if self.rng.one_in(10) { self.rng.between(2, 6) } else { 1 };
        self.after(pause.min(MAX_INTERVAL) + 1, Event::Client { client });
        for _ in 0..burst {
            if (self.clients[client].in_flight.len() as u64) < depth && !self.clients[client].failed
            {
                self.random_request(client, epoch);
            }
        }
    }

    fn random_request(&mut self, client: usize, epoch: Epoch) {
        let volume = self.clients[client].volume;
        let (block, count) = self.operator.pick(volume, &mut self.rng);
        if self.is_diverted(client)
            && (self.now < self.clients[client].switch_at || self.rng.chance(70))
        {
            return self.submit_extra(client, Some((block, count)));
        }
        let offset = u64::from(block) * BLOCK;
        let len = u64::from(count) * BLOCK;
        // Reads cover full blocks, so that they can be checked. Writes may cover partial blocks.
        let (skip, some) = self.part(len);
        let begin = offset + skip;
        let write = |fua| Kind::Write { block, count, fua };
        let id = self.new_io_id();
        let discards = self.operator.workload.discards;
        let (kind, op) = match self.rng.below(99 + discards) {
            0..42 => (Kind::Read { block, count }, BlockOp::Read { offset, len: len as u32 }),
            42..84 => {
                let fua = self.rng.chance(6);
                let stamp = Stamp {
                    volume: self.checks.families[volume],
                    block,
                    write: id.0,
                    epoch: epoch.0 as u32,
                    client: client as u32,
                };
                let data = payload(stamp, count).slice(skip as usize..(skip + some) as usize);
                (write(fua), BlockOp::Write { offset: begin, data, fua })
            }
            84..94 => (Kind::Flush { began: self.checks.blocks[volume].tick() }, BlockOp::Flush),
            94..97 => (write(false), BlockOp::Discard { offset: begin, len: some }),
            97 | 99.. => {
                // Discard whole extents, so that they are freed, or a whole region, so that it is
                // like new.
                let unit = if self.rng.chance(50) { REGION_BLOCKS } else { 64 };
                let block = block / unit * unit;
                let count = unit.min(self.operator.blocks(volume) - block);
                let offset = u64::from(block) * BLOCK;
                let len = u64::from(count) * BLOCK;
                (Kind::Write { block, count, fua: false }, BlockOp::Discard { offset, len })
            }
            _ => (write(false), BlockOp::WriteZeroes { offset: begin, len: some, fua: false }),
        };
        // Most bad blocks would be overwritten before anything else happens to them.
        if let Kind::Write { block, count, .. } = kind
            && self.plan.theme == Theme::BadSectors
            && !self.healing
            && self.checks.last_copy.watches(self.checks.volumes[volume], block..block + count)
        {
            return;
        }
        let zeros = matches!(op, BlockOp::Discard { .. } | BlockOp::WriteZeroes { .. });
        self.submit(client, id, epoch, kind, zeros, op);
    }

    /// Picks the offset and length of a change within `len` bytes of full blocks. It is usually the
    /// whole range. Otherwise it is a range of sectors, most often a single one.
    fn part(&mut self, len: u64) -> (u64, u64) {
        if !self.rng.chance(self.operator.workload.parts) {
            return (0, len);
        }
        let sectors = len / SECTOR;
        if self.rng.chance(70) {
            return (self.rng.below(sectors.min(8)) * SECTOR, SECTOR);
        }
        let first = self.rng.below(sectors);
        (first * SECTOR, self.rng.between(1, sectors - first) * SECTOR)
    }

    fn submit(
        &mut self,
        client: usize,
        id: IoId,
        epoch: Epoch,
        kind: Kind,
        zeros: bool,
        op: BlockOp,
    ) {
        let volume = self.clients[client].volume;
        let n = self.clients[client].node;
        let diverted = self.is_diverted(client);
        if let Kind::Write { block, count, .. } = kind {
            self.checks.last_copy.overwritten(self.checks.volumes[volume], block..block + count);
        }
        let blocks = &mut self.checks.blocks[volume];
        match &kind {
            Kind::Write { .. } if diverted => {}
            Kind::Write { .. } => blocks.write_begins(id.0, sectors(&op), zeros, epoch),
            Kind::Read { .. } => blocks.read_begins(id.0),
            Kind::Flush { .. } => {}
        }
        let newest = blocks.newest();
        self.checks.groups.submitted(id.0);
        let since = self.local(n);
        let request = op.clone();
        self.clients[client].in_flight.insert(id, Op { kind, request, since, newest, diverted });
        self.ios.insert(id, client);
        self.submit_to_device(n, self.checks.volumes[volume], id, &op);
    }

    pub(crate) fn new_io_id(&mut self) -> IoId {
        self.next_io += 1;
        IoId(self.next_io)
    }

    /// Submits a read of `(block, count)`, or a flush for `None`.
    pub(crate) fn submit_extra(&mut self, client: usize, read: Option<(u32, u32)>) {
        let Phase::Active(epoch) = self.clients[client].phase else { return };
        let id = self.new_io_id();
        let volume = self.clients[client].volume;
        let (kind, op) = match read {
            Some((block, count)) => (
                Kind::Read { block, count },
                BlockOp::Read { offset: u64::from(block) * BLOCK, len: count * BLOCK as u32 },
            ),
            None => (Kind::Flush { began: self.checks.blocks[volume].tick() }, BlockOp::Flush),
        };
        self.submit(client, id, epoch, kind, false, op);
    }

    /// Checks a completed request.
    pub(crate) fn request_done(&mut self, Reply { id, result }: Reply) {
        let Some(client) = self.ios.remove(&id) else { return };
        let Some(op) = self.clients[client].in_flight.remove(&id) else { return };
        let (Phase::Active(epoch) | Phase::Leaving(epoch)) = self.clients[client].phase else {
            return;
        };
        let Client { node: n, volume, .. } = self.clients[client];
        self.trace.mix(self.now, 60 + u64::from(result.is_ok()), id.0);
        match result {
            Ok(data) if op.diverted => match op.kind {
                Kind::Read { .. } => self.succeeded(client, id, epoch, &op, &data),
                // It does not cover the writes of the other node.
                Kind::Flush { .. } => {}
                Kind::Write { .. } => self.violation(format!(
                    "epochs: node {} acknowledged a write without an engine (R36)",
                    n + 1
                )),
            },
            Ok(data) => {
                let asked = if matches!(op.kind, Kind::Read { .. }) {
                    RequestKind::Read
                } else {
                    RequestKind::Change
                };
                let now = self.checks.blocks[volume].newest();
                if let Some(text) = epochs::violation(asked, epoch, op.newest, now) {
                    return self.violation(format!("{text} (volume {volume}, node {})", n + 1));
                }
                if self.checks.isr.is_poisoned(self.checks.volumes[volume], epoch) {
                    return self.violation(format!(
                        "isr: epoch {epoch} serves volume {volume} to a client whose acknowledged writes were lost (R10)"
                    ));
                }
                self.clients[client].served += 1;
                if asked == RequestKind::Change {
                    self.clients[client].changed += 1;
                }
                self.succeeded(client, id, epoch, &op, &data);
            }
            Err(errno) => self.failed_request(client, id, &op, errno),
        }
    }

    fn succeeded(&mut self, client: usize, id: IoId, epoch: Epoch, op: &Op, bytes: &[u8]) {
        let volume = self.clients[client].volume;
        match op.kind {
            Kind::Read { block, count } => {
                for (bytes, block) in bytes.chunks_exact(BLOCK as usize).zip(block..) {
                    let checked =
                        parse(bytes, self.checks.families[volume], block).and_then(|found| {
                            let blocks = &mut self.checks.blocks[volume];
                            if op.diverted && op.newest != blocks.newest() {
                                return blocks.late_read_finds(id.0, block, found);
                            }
                            blocks.read_finds(id.0, block, found)
                        });
                    if let Err(text) = checked {
                        let node = self.clients[client].node + 1;
                        return self.violation(format!(
                            "blocks: a read of block {block} of volume {volume} on node {node} in epoch {epoch} returned {text}"
                        ));
                    }
                }
                self.checks.blocks[volume].read_ends(id.0);
                self.counters.count(Counter::Operations, u64::from(count));
            }
            Kind::Write { block, count, fua } => {
                self.trigger(Trigger::Acked);
                self.counters.count(Counter::CloneWrites, self.checks.is_clone(volume).into());
                self.checks.blocks[volume].write_ends(id.0, true, fua);
                self.checks.groups.acknowledged(volume);
                let n = self.clients[client].node;
                let uuid = self.checks.volumes[volume];
                if self.engine(n, uuid).is_some_and(Engine::has_unreplicated_writes) {
                    self.counters.count(Counter::WriteBacks, 1);
                    self.checks.blocks[volume].unreplicated(epoch, id.0, block..block + count);
                    if self.rng.one_in(8) {
                        self.submit_extra(client, Some((block, count)));
                    }
                } else {
                    self.checks.blocks[volume].replicated(epoch);
                }
                self.check_acknowledged(volume, epoch, block..block + count);
                self.counters.count(Counter::Operations, u64::from(count));
            }
            Kind::Flush { began } => {
                self.trigger(Trigger::Flushed);
                self.checks.blocks[volume].flushed(began);
            }
        }
    }

    fn failed_request(&mut self, client: usize, id: IoId, op: &Op, errno: u32) {
        self.counters.count(Counter::Errors, 1);
        let this = &self.clients[client];
        let volume = this.volume;
        let n = this.node;
        self.note(|| format!("client {client}: request {} failed with errno {errno}", id.0));
        let uuid = self.checks.volumes[volume];
        let alive = self.engine(n, uuid).is_some_and(Engine::is_active);
        match op.kind {
            Kind::Read { .. } => self.checks.blocks[volume].read_fails(id.0),
            // A running engine has resolved the failed write. One sent by a failed engine may still
            // take effect.
            Kind::Write { .. } if alive => {
                self.checks.blocks[volume].write_ends(id.0, false, false)
            }
            _ => {}
        }
        if !alive {
            self.clients[client].failed = true;
        }
    }

    /// Whether a client's writes are waiting for free space in a pool.
    pub(crate) fn waits_for_space(&self, client: usize) -> bool {
        let this = &self.clients[client];
        let engine = self.engine(this.node, self.checks.volumes[this.volume]);
        engine.is_some_and(|engine| engine.status().waiting.is_some())
    }

    /// Checks that no request waits longer than R4 allows. Time during which the host was frozen
    /// does not count.
    pub(crate) fn check_io_timeout(&mut self, client: usize) {
        self.check_pause(
            self.clients[client].node,
            self.checks.volumes[self.clients[client].volume],
        );
        let this = &self.clients[client];
        let n = this.node;
        let paused = this.phase == Phase::Paused;
        if paused || !self.is_run(n, this.run) || !self.nodes[n].is_running(self.now) {
            return;
        }
        let now = self.local(n);
        let resumed = self.nodes[n].resumed;
        let bound = types::Timeouts::DEFAULT.io + SLACK;
        let late = this.in_flight.iter().find(|(_, op)| now.since(op.since.max(resumed)) > bound);
        if let Some((id, op)) = late {
            let text = format!(
                "bounds: request {} of client {client} on node {} is overdue: {op:?}",
                id.0,
                n + 1
            );
            self.violation(text);
        }
    }

    /// Whether a client has at least `many` requests in flight.
    pub(crate) fn has_in_flight(&self, client: usize, many: usize) -> bool {
        self.clients[client].in_flight.len() >= many
    }

    /// Whether a client has no request in flight.
    pub(crate) fn is_idle(&self, client: usize) -> bool {
        self.clients[client].in_flight.is_empty()
    }

    /// Time since a client started.
    pub(crate) fn age(&self, client: usize) -> Time {
        self.now - self.clients[client].began
    }
}
