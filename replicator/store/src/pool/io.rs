//! Tracks in-flight disk operations and their purpose.
//!
//! This file also decides what a disk error means (R13, docs/internals/decisions/outages.md):
//!
//! | operation | error | consequence |
//! |---|---|---|
//! | sync | any | fatal; a sync is never retried |
//! | write | out of space | repeated until there is space; the pool sees only a slow write |
//! | write | any other | fatal |
//! | read, zeroing | any | passed on if the disk can still be read at all, otherwise fatal |

use std::time::Duration;

use types::plant::{Bug, planted};
use types::{BLOCK, Buf, EngineInstance, Instant};

use crate::api::{IoId, IoResult, Output};
use crate::error::StoreError;
use crate::format::crcs::BlockCrcs;
use crate::format::layout::{
    DISK_PROBES, FamilyIndex, LogicalBlock, LogicalExtent, PhysicalExtent, ReplicaIndex,
};
use crate::format::span::Span;
use crate::slab::{Key, Slab};

/// The errno substituted for a result that violates the contract of [`crate::IoResult`].
pub(crate) const EIO: i32 = 5;
const ENOSPC: i32 = 28;
const EDQUOT: i32 = 122;
/// The device cannot zero a range by itself.
pub(super) const EOPNOTSUPP: i32 = 95;
/// The delay before writes that found no space are repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A write is fatal once it has waited this long for space, because seals wait for it.
const SPACE_TIMEOUT: Duration = Duration::from_secs(300);
/// An operation this old counts as a stall even if others complete. It is the kernel's timeout for
/// a disk command.
const HUNG_AFTER: Duration = Duration::from_secs(30);

/// Whether `errno` means that the storage below the pool is full, rather than faulty.
#[must_use]
pub const fn is_out_of_space(errno: i32) -> bool {
    matches!(errno, ENOSPC | EDQUOT)
}

/// A logical extent in all versions of a family.
pub(crate) type FamilyExtent = (FamilyIndex, LogicalExtent);

/// A block of a replica's head.
pub(super) type HeadBlock = (ReplicaIndex, LogicalBlock);

/// Identifies a read of data to the checksum table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticket(pub(super) u64);

/// How a read treats the blocks that it cannot verify.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadMode {
    /// They are served. If a concurrent write to the block is the reason, the read is first repeated up to
    /// this many times.
    Serve { retries: u32 },
    /// Their checksums are learned, because the data are being compared with another replica.
    Learn,
}

/// Why data is read.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    /// For the part of request `op` that starts at its byte `at`.
    Request {
        op: Key,
        at: u32,
        mode: ReadMode,
    },
    /// For the part of a check or repair `op` that starts at its byte `at`; see `Pool::check`.
    Check {
        op: Key,
        at: u32,
        key: EngineInstance,
        trust: bool,
    },
    Merge(FamilyExtent),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct DataRead {
    pub(super) purpose: Purpose,
    /// Pool offset and length in bytes.
    pub(super) span: Span,
    /// The span whose checksums are needed, and whose extents must not be reused meanwhile.
    pub(super) pinned: Span,
    pub(super) ticket: Ticket,
}

/// The copies of a checksum page that are being read.
#[derive(Debug)]
pub(super) enum PageRead {
    Both,
    First,
    /// With the first copy, unless it was unreadable.
    Second(Option<Buf>),
}

/// A disk operation in flight.
#[derive(Debug)]
pub(super) enum Io {
    /// A data write to pool `offset`. `of` is the replica and the volume offset.
    Write {
        op: Key,
        offset: u64,
        crcs: BlockCrcs,
        of: (ReplicaIndex, u64),
    },
    /// The repair of the block at pool `offset`, on behalf of replica `index`.
    Repair {
        op: Key,
        index: ReplicaIndex,
        offset: u64,
        crc: u32,
    },
    Read(DataRead),
    /// A part of a read that has failed, or that includes a bad sector.
    Reread,
    MergeWrite {
        extent: FamilyExtent,
        to: PhysicalExtent,
    },
    Log,
    Sync,
    Zero {
        first: PhysicalExtent,
        count: u32,
    },
    PageRead {
        page: u32,
        part: PageRead,
    },
    PageWrite {
        page: u32,
    },
    GrowthRead,
    Label,
    ScrubRead,
    ScrubWrite,
    Checkpoint,
    Superblock,
    Catalog {
        copy: u64,
    },
    /// The read of the administrative operation `op`.
    Probe {
        op: u64,
    },
}

impl Io {
    const fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Read(_)
                | Self::Reread
                | Self::PageRead { .. }
                | Self::GrowthRead
                | Self::ScrubRead
                | Self::Probe { .. }
        )
    }
}

/// The final result of an operation.
pub(super) enum Outcome {
    /// The operation, its result and the data of a read. Only reads and zeroings have errors here.
    Ended(Io, Result<(), i32>, Option<Buf>),
    /// The pool must be closed because of this errno.
    Fatal(i32),
}

/// What was last submitted under an operation's id.
#[derive(Clone, Copy, Debug)]
enum Attempt {
    Original,
    /// The operation failed with `errno`, and this one of [`DISK_PROBES`] is being read.
    Probe {
        errno: i32,
        block: usize,
    },
    /// A durable write failed with `errno`, and is being repeated as a plain write.
    Plain {
        errno: i32,
    },
}

#[derive(Debug)]
struct Write {
    offset: u64,
    data: Buf,
    durable: bool,
}

impl Write {
    fn output(&self, id: IoId, durable: bool) -> Output {
        Output::Write { id, offset: self.offset, data: self.data.clone(), durable }
    }
}

#[derive(Debug)]
struct Entry {
    io: Io,
    write: Option<Write>,
    attempt: Attempt,
    began: Instant,
    /// When the write first found no space.
    full_since: Option<Instant>,
}

/// All disk operations are created here, and are tracked until they complete.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    entries: Slab<Entry>,
    /// Writes that found no space, and are repeated at `retry`.
    parked: Vec<IoId>,
    retry: Instant,
    now: Instant,
    /// When a read, and when any other operation, last completed. They are kept apart because a
    /// frozen filesystem or a full thin pool stops only writes.
    last_read: Instant,
    last_write: Instant,
}

impl InFlight {
    pub(super) fn set_time(&mut self, now: Instant) {
        self.now = now;
    }

    pub(super) fn now(&self) -> Instant {
        self.now
    }

    /// The spans of the [`Io::Read`]s in flight.
    pub(super) fn data_reads(&self) -> impl Iterator<Item = Span> {
        self.entries.iter().filter_map(|(_, entry)| match &entry.io {
            Io::Read(read) => Some(read.span),
            _ => None,
        })
    }

    /// How long the disk has had work without making progress. A long queue that moves is no stall.
    pub(super) fn stalled_for(&self) -> Duration {
        let stall = |entry: &Entry| {
            let age = self.now.since(entry.began);
            if age >= HUNG_AFTER || entry.full_since.is_some() {
                return age;
            }
            age.min(self.now.since(if entry.io.is_read() {
                self.last_read
            } else {
                self.last_write
            }))
        };
        // No request waits for the scrub, whose read of a bad sector may take a long time.
        let awaited = self.entries.iter().filter(|(_, entry)| !matches!(entry.io, Io::ScrubRead));
        awaited.map(|(_, entry)| stall(entry)).max().unwrap_or_default()
    }

    fn begin(&mut self, io: Io, write: Option<Write>) -> IoId {
        let entry =
            Entry { io, write, attempt: Attempt::Original, began: self.now, full_since: None };
        IoId(self.entries.insert(entry).0)
    }

    fn begin_write(&mut self, io: Io, offset: u64, data: Buf, durable: bool) -> Output {
        let id = self.begin(io, Some(Write { offset, data: data.clone(), durable }));
        Output::Write { id, offset, data, durable }
    }

    pub(super) fn read(&mut self, io: Io, Span { offset, len }: Span) -> Output {
        Output::Read { id: self.begin(io, None), offset, len: len as u32 }
    }

    pub(super) fn write(&mut self, io: Io, offset: u64, data: Buf) -> Output {
        self.begin_write(io, offset, data, false)
    }

    pub(super) fn write_durably(&mut self, io: Io, offset: u64, data: Buf) -> Output {
        self.begin_write(io, offset, data, true)
    }

    pub(super) fn zero(&mut self, io: Io, offset: u64, len: u64) -> Output {
        Output::Zero { id: self.begin(io, None), offset, len }
    }

    pub(super) fn sync(&mut self) -> Output {
        Output::Sync { id: self.begin(Io::Sync, None) }
    }

    /// Takes the result of an operation. Returns `None` if the operation is still in progress.
    #[inline]
    pub(super) fn end(
        &mut self,
        id: IoId,
        result: IoResult,
        out: &mut Vec<Output>,
    ) -> Option<Outcome> {
        let result = match result {
            IoResult::Read(result) => result.map(Some),
            IoResult::Done(result) => result.map(|()| None),
        };
        match (self.entries.get(Key(id.0))?.attempt, result) {
            (Attempt::Original, Ok(buf)) => self.remove(id, Ok(()), buf),
            (Attempt::Probe { errno, .. }, Ok(_)) => self.remove(id, Err(errno), None),
            // There is space for the data, so the error may have come from the sync that a durable
            // write implies, and other writes may be lost.
            (Attempt::Plain { errno }, Ok(_)) => Some(Outcome::Fatal(errno)),
            (_, Err(errno)) => self.failed(id, errno, out),
        }
    }

    fn remove(&mut self, id: IoId, done: Result<(), i32>, buf: Option<Buf>) -> Option<Outcome> {
        let io = self.entries.remove(Key(id.0))?.io;
        let last = if io.is_read() { &mut self.last_read } else { &mut self.last_write };
        *last = self.now;
        Some(Outcome::Ended(io, done, buf))
    }

    #[cold]
    fn failed(&mut self, id: IoId, errno: i32, out: &mut Vec<Output>) -> Option<Outcome> {
        let now = self.now;
        let entry = self.entries.get_mut(Key(id.0))?;
        let mut probe = |errno, block: usize| {
            out.push(Output::Read { id, offset: DISK_PROBES[block], len: BLOCK as u32 });
            Attempt::Probe { errno, block }
        };
        let full = is_out_of_space(errno);
        match (&entry.io, entry.attempt, &entry.write) {
            (_, Attempt::Probe { errno, block }, _) if block + 1 < DISK_PROBES.len() => {
                entry.attempt = probe(errno, block + 1)
            }
            (_, Attempt::Probe { errno, .. }, _) => return Some(Outcome::Fatal(errno)),
            (Io::Read(DataRead { purpose: Purpose::Merge(_), .. }), ..)
                if planted(Bug::FailByRead) =>
            {
                return Some(Outcome::Fatal(errno));
            }
            (Io::Zero { .. }, ..) if full || errno == EOPNOTSUPP => {
                return self.remove(id, Err(errno), None);
            }
            (io, ..) if io.is_read() || matches!(io, Io::Zero { .. }) => {
                entry.attempt = probe(errno, 0)
            }
            (Io::Sync, ..) if planted(Bug::RetrySync) => out.push(Output::Sync { id }),
            (_, Attempt::Original, Some(write)) if full && write.durable => {
                entry.attempt = Attempt::Plain { errno };
                out.push(write.output(id, false));
            }
            (_, _, Some(_))
                if full && now.since(entry.full_since.unwrap_or(now)) < SPACE_TIMEOUT =>
            {
                entry.full_since.get_or_insert(now);
                entry.attempt = Attempt::Original;
                if self.parked.is_empty() {
                    self.retry = now.after(RETRY_INTERVAL);
                    out.push(Output::Timer(self.retry));
                }
                self.parked.push(id);
            }
            _ => return Some(Outcome::Fatal(errno)),
        }
        None
    }

    /// Repeats the writes that found no space, if that is due.
    pub(super) fn retry_writes(&mut self, out: &mut Vec<Output>) {
        if self.now < self.retry && !self.parked.is_empty() {
            return out.push(Output::Timer(self.retry));
        }
        for id in self.parked.drain(..) {
            let write = self.entries.get(Key(id.0)).and_then(|entry| entry.write.as_ref());
            if let Some(write) = write {
                out.push(write.output(id, write.durable));
            }
        }
    }

    /// Whether a write is waiting for space below the pool.
    pub(super) fn waits_for_space(&self) -> bool {
        self.entries.iter().any(|(_, entry)| entry.full_since.is_some())
    }

    /// Fails the probes of a pool that has failed with `errno`.
    pub(super) fn abandon(&self, errno: i32, out: &mut Vec<Output>) {
        for (_, entry) in self.entries.iter() {
            if let Io::Probe { op } = entry.io {
                out.push(Output::AdminDone { op, result: Err(StoreError::PoolFailed { errno }) });
            }
        }
    }
}
