//! Reads of data, each of which is complete when both the data and its checksums have arrived.

use std::collections::{BTreeMap, VecDeque};

use types::Buf;

use super::checksums::ChecksumTable;
use super::completion::{Completion, Verdict};
use super::io::{DataRead, InFlight, Io, Purpose, ReadMode};
use super::space::Space;
use crate::api::Output;
use crate::format::crcs::BlockCrcs;
use crate::format::layout::ReplicaIndex;
use crate::slab::Key;

/// A read, and its data or errno.
type Arrived = (DataRead, Result<Buf, i32>);

/// The reads whose data have arrived.
#[derive(Debug, Default)]
pub(super) struct Reads {
    ready: VecDeque<Arrived>,
    /// By the checksum page that they wait for.
    waiting: BTreeMap<u32, Vec<Arrived>>,
}

impl Reads {
    pub(super) fn data_arrived(&mut self, read: DataRead, data: Result<Buf, i32>) {
        self.ready.push_back((read, data));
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
            let (read, done) = self.ready.pop_front()?;
            if let Some(page) = checksums.awaited(read.pinned) {
                self.waiting.entry(page).or_default().push((read, done));
                continue;
            }
            let completion = match read.purpose {
                Purpose::Merge(extent) => Some(Completion::MergeRead { extent, done }),
                Purpose::Request { op, at, mode } => owner(op).and_then(|owner| {
                    let verdict = judge(checksums, owner, &read, done, mode);
                    if verdict.is_none()
                        && let ReadMode::Serve { retries } = mode
                    {
                        let mode = ReadMode::Serve { retries: retries - 1 };
                        let purpose = Purpose::Request { op, at, mode };
                        begin(purpose, read.span, read.pinned, checksums, space, ios, out);
                    }
                    Some(Completion::Read { op, at, verdict: verdict? })
                }),
                Purpose::Check { op, at, key, trust } => owner(op).map(|owner| {
                    let data = done.as_ref().ok().map(Buf::as_slice);
                    let mut blocks = checksums.inspect(read.ticket, read.span, data, key);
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

/// Submits a read; see [`DataRead`].
pub(super) fn begin(
    purpose: Purpose,
    span: (u64, u64),
    pinned: (u64, u64),
    checksums: &mut ChecksumTable,
    space: &mut Space,
    ios: &mut InFlight,
    out: &mut Vec<Output>,
) {
    space.pin(pinned);
    let ticket = checksums.read_begins(pinned, ios, out);
    out.push(ios.read(Io::Read(DataRead { purpose, span, pinned, ticket }), span));
}

/// Verifies the data of a read. Returns `None` if the read should be repeated.
fn judge(
    checksums: &mut ChecksumTable,
    owner: ReplicaIndex,
    read: &DataRead,
    done: Result<Buf, i32>,
    mode: ReadMode,
) -> Option<Verdict> {
    let data = match done {
        Ok(data) => data,
        Err(errno) => return Some(Verdict::Unreadable(errno)),
    };
    let crcs = BlockCrcs::of(data.as_slice());
    let found = checksums.verify(read.ticket, read.span.0, data.as_slice(), &crcs);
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
