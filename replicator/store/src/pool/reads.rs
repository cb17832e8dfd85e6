//! Reads of data, each of which is complete when both the data and its checksums have arrived.

use std::collections::{BTreeMap, VecDeque};

use types::{BLOCK, Buf, EngineInstance, Instant};
use wire::Block;

use super::checksums::ChecksumTable;
use super::completion::{Completion, DiskData, Verdict};
use super::io::{DataRead, EIO, InFlight, Io, Purpose, ReadMode};
use super::rereads::Rereads;
use super::space::Space;
use crate::api::Output;
use crate::format::crcs::BlockCrcs;
use crate::format::layout::{Layout, ReplicaIndex};
use crate::format::span::Span;
use crate::slab::Key;

type Arrived = (DataRead, DiskData);

/// The reads that the disk has answered.
#[derive(Debug, Default)]
pub(super) struct Reads {
    ready: VecDeque<Arrived>,
    /// By the checksum page that they wait for.
    waiting: BTreeMap<u32, Vec<Arrived>>,
    rereads: Rereads,
}

impl Reads {
    #[inline]
    pub(super) fn submit(&mut self, read: DataRead, ios: &mut InFlight, out: &mut Vec<Output>) {
        self.rereads.submit(read, ios, out);
    }

    pub(super) fn data_arrived(&mut self, read: DataRead, done: Result<(), i32>, buf: Option<Buf>) {
        match whole(done, buf, read.span.len) {
            Ok(data) => self.ready.push_back((read, DiskData { data, unreadable: Vec::new() })),
            Err(_) => self.rereads.failed(read),
        }
    }

    /// An [`Io::Reread`] has ended.
    pub(super) fn part_arrived(&mut self, done: Result<(), i32>, buf: Option<Buf>, now: Instant) {
        self.rereads.part_ended(whole(done, buf, self.rereads.part_len()), now);
    }

    /// Must be told of each operation that has ended, because a write may cure a bad sector.
    #[inline]
    pub(super) fn io_ended(&mut self, io: &Io, layout: &Layout) {
        if self.rereads.is_unused() {
            return;
        }
        match *io {
            Io::Write { offset, ref crcs, .. } => {
                self.rereads.written(Span { offset, len: crcs.bytes() })
            }
            Io::Repair { offset, .. } => self.rereads.written(Span::block(offset)),
            Io::MergeWrite { to, .. } => self.rereads.written(layout.span(to)),
            Io::Zero { first, count } => {
                let len = u64::from(count) * layout.extent_size;
                self.rereads.written(Span { offset: layout.extent_offset(first), len });
            }
            _ => {}
        }
    }

    /// Whether [`Self::next`] must be called although no disk operation has ended.
    #[inline]
    pub(super) fn is_due(&self) -> bool {
        self.rereads.is_due()
    }

    pub(super) fn page_arrived(&mut self, page: u32) {
        self.ready.extend(self.waiting.remove(&page).unwrap_or_default());
    }

    /// Verifies and returns the next complete read. `owner` returns the replica of a request that
    /// still exists.
    #[inline]
    pub(super) fn next(
        &mut self,
        owner: impl Fn(Key) -> Option<ReplicaIndex>,
        checksums: &mut ChecksumTable,
        space: &mut Space,
        ios: &mut InFlight,
        out: &mut Vec<Output>,
    ) -> Option<Completion> {
        loop {
            let (read, done) = self.ready.pop_front().or_else(|| self.rereads.next(ios, out))?;
            if let Some(page) = checksums.awaited(read.pinned) {
                self.waiting.entry(page).or_default().push((read, done));
                continue;
            }
            let completion = match read.purpose {
                Purpose::Merge(extent) => Some(Completion::MergeRead { extent, data: done }),
                Purpose::Request { op, at, mode } => owner(op).and_then(|owner| {
                    let verdict = judge(checksums, owner, &read, done, mode);
                    if verdict.is_none()
                        && let ReadMode::Serve { retries } = mode
                    {
                        let mode = ReadMode::Serve { retries: retries - 1 };
                        let purpose = Purpose::Request { op, at, mode };
                        let again =
                            prepare(purpose, read.span, read.pinned, checksums, space, ios, out);
                        self.submit(again, ios, out);
                    }
                    Some(Completion::Read { op, at, verdict: verdict? })
                }),
                Purpose::Check { op, at, key, trust } => owner(op).map(|owner| {
                    let mut blocks = inspect(checksums, &read, &done, key);
                    if trust {
                        checksums.trust(owner, read.ticket, read.span, &mut blocks);
                    }
                    Completion::Check { op, at, blocks, data: done }
                }),
            };
            checksums.read_ended(read.ticket, read.pinned);
            space.unpin(read.pinned);
            if completion.is_some() {
                return completion;
            }
        }
    }
}

/// Pins the extents of a read and requests its checksums; see [`DataRead`].
pub(super) fn prepare(
    purpose: Purpose,
    span: Span,
    pinned: Span,
    checksums: &mut ChecksumTable,
    space: &mut Space,
    ios: &mut InFlight,
    out: &mut Vec<Output>,
) -> DataRead {
    space.pin(pinned);
    let ticket = checksums.read_begins(pinned, ios, out);
    DataRead { purpose, span, pinned, ticket }
}

/// Checks that a read returned `len` bytes. A short or missing buffer violates the contract of
/// [`crate::IoResult`].
fn whole(done: Result<(), i32>, buf: Option<Buf>, len: u64) -> Result<Buf, i32> {
    done?;
    buf.filter(|buf| buf.len() as u64 == len).ok_or(EIO)
}

/// The state of each block of a read.
fn inspect(
    checksums: &mut ChecksumTable,
    read: &DataRead,
    done: &DiskData,
    key: EngineInstance,
) -> Vec<Block> {
    if done.unreadable.is_empty() {
        return checksums.inspect(read.ticket, read.span, Some(done.data.as_slice()), key);
    }
    let mut blocks = Vec::new();
    for (index, bytes) in (0..).zip(done.data.as_slice().chunks(BLOCK as usize)) {
        let within = index * BLOCK;
        let data = done.errno_at(within).is_none().then_some(bytes);
        blocks.extend(checksums.inspect(
            read.ticket,
            Span::block(read.span.offset + within),
            data,
            key,
        ));
    }
    blocks
}

/// Verifies the data of a read. Returns `None` if the read should be repeated.
fn judge(
    checksums: &mut ChecksumTable,
    owner: ReplicaIndex,
    read: &DataRead,
    DiskData { data, unreadable }: DiskData,
    mode: ReadMode,
) -> Option<Verdict> {
    if let Some(first) = unreadable.first() {
        return Some(Verdict::Unreadable(*first));
    }
    let crcs = BlockCrcs::of(data.as_slice());
    let found = checksums.verify(read.ticket, read.span.offset, data.as_slice(), &crcs);
    if found.inconclusive && matches!(mode, ReadMode::Serve { retries: 1.. }) {
        return None;
    }
    if let Some(within) = found.corrupt {
        return Some(Verdict::Mismatch(within));
    }
    if let ReadMode::Learn = mode {
        checksums.learn(owner, &found.unknown);
    }
    Some(Verdict::Good(data, crcs.whole()))
}
