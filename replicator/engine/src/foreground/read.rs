//! Serves reads from the nearest in-sync member.
//!
//! The data is returned only if the engine holds leases from all members when it arrives (R8).
//! Otherwise the read is parked, and repeated once the leases are renewed. If a member cannot read
//! the data, the read moves to another member and a repair is started. A member that has no trusted
//! checksums for the range is read only if there is no other.

use super::deferred_reads;
use super::state::Foreground;
use crate::core::{Context, Event, Io, Kind, Member, Requester, is_unreadable};
use types::plant::{Bug, planted};
use types::{BLOCK, Buf, BufMut, Instant, IoError, REGION, crc32c, in_sectors};
use wire::{Reply, Request, WireError};

pub(super) fn begin(
    cx: &mut impl Context<Foreground>,
    requester: Requester,
    request: Request,
    arrived: Instant,
) {
    let seq = cx.open(Io { requester, kind: Kind::Read }, request, arrived);
    launch(cx, seq);
}

/// Asks which regions of a range are allocated. Reporting a hole is the same as returning zeros, so
/// the query is a read in every respect.
pub(super) fn allocation(
    cx: &mut impl Context<Foreground>,
    requester: Requester,
    offset: u64,
    len: u64,
) {
    if !in_sectors(offset, len, cx.config().size) {
        return cx.complete(requester, Err(IoError::Invalid));
    }
    let first = (offset / REGION) as u32;
    let now = cx.now();
    let count = (offset + len).div_ceil(REGION) as u32 - first;
    begin(cx, requester, Request::Allocated { snapshot: None, first, count }, now);
}

/// Sends read `seq` to a member that has not failed it yet, or parks it until one is available.
pub fn launch(cx: &mut impl Context<Foreground>, seq: u64) {
    let Some(req) = cx.in_flight_mut(seq) else { return };
    let bytes = match *req.request() {
        Request::Read { offset, len } => offset..offset + u64::from(len),
        // An allocation query is treated as if it read the whole volume.
        _ => 0..u64::MAX,
    };
    let avoid = req.avoided();
    let sources = cx.which(may_be_read).without(avoid).without(cx.lagging_in(&bytes));
    let working = sources.without(cx.which(Member::is_stalled));
    let verified = working.without(cx.which(|m| m.unverified.overlaps(&bytes)));
    // In order of preference. A stalled or unverified member is still better than none.
    match [verified, working, sources].into_iter().find_map(|among| cx.nearest(among)) {
        Some(source) => cx.launch_read(seq, source),
        None if cx.which(Member::in_sync).without(avoid).is_empty() => unreadable(cx, seq),
        None => cx.own().reads.parked.push(seq),
    }
}

/// A resync target is never read (R5).
fn may_be_read(member: &Member) -> bool {
    member.is_source() || planted(Bug::ReadFromTarget) && member.is_syncing() && member.is_healthy()
}

/// A read that is about to be started again on another member.
struct StuckRead {
    seq: u64,
    requester: Requester,
    request: Request,
    arrived: Instant,
}

/// Moves the reads that wait for a stalled disk to a member whose disk works. Each gets a new
/// sequence number, so that the late reply is ignored and extends no lease (R8).
pub fn avoid_stalled_disks(cx: &mut impl Context<Foreground>) {
    let stalled = cx.which(Member::is_stalled);
    let working = cx.which(Member::is_working);
    if stalled.is_empty() {
        return;
    }
    let mut movable = Vec::new();
    for (seq, req) in cx.in_flight() {
        let Some(Io { requester, kind: Kind::Read }) = req.io() else { continue };
        let is_stuck = !req.waiting().common(stalled).is_empty();
        let has_other_source = !working.without(req.avoided()).is_empty();
        if is_stuck && has_other_source {
            let request = req.request().clone();
            movable.push(StuckRead { seq, requester, request, arrived: req.arrived() });
        }
    }
    for StuckRead { seq, requester, request, arrived } in movable {
        cx.finish(seq);
        begin(cx, requester, request, arrived);
    }
}

/// Relaunches the parked reads if all leases are held again.
#[inline]
pub fn unpark(cx: &mut impl Context<Foreground>) {
    if cx.own().has_parked_reads() && cx.leases_held() {
        for seq in core::mem::take(&mut cx.own().reads.parked) {
            launch(cx, seq);
        }
    }
}

/// Relaunches the reads that wait for a returning replica, when that is due.
pub fn retry_deferred_reads(cx: &mut impl Context<Foreground>) {
    while let Some(seq) = deferred_reads::next_due(cx) {
        launch(cx, seq);
    }
}

pub(super) fn replied(
    cx: &mut impl Context<Foreground>,
    seq: u64,
    requester: Requester,
    member: usize,
    reply: Reply,
) {
    let leases = cx.leases_held();
    let local = cx.member(member).is_local();
    let Some(req) = cx.in_flight_mut(seq) else { return };
    let error = match result(req.request(), reply, local) {
        // A later epoch may have overwritten these data. The read is repeated under new leases (R8).
        Ok(_) if !leases => {
            req.recall();
            return cx.own().reads.parked.push(seq);
        }
        Ok(data) => {
            cx.finish(seq);
            cx.own().reads.done += 1;
            return cx.complete(requester, Ok(Some(data)));
        }
        Err(error) => error,
    };
    req.avoid(member);
    if let Request::Read { offset, len } = *req.request()
        && is_unreadable(&error)
    {
        cx.raise(Event::Damaged(offset..offset + u64::from(len)));
    }
    retry_elsewhere(cx, seq, member);
    if let WireError::ReplicaFailed { .. } = error {
        cx.member_error(member, &error);
    }
}

/// Checks a reply against its request, and returns the result for the requester.
#[inline]
fn result(request: &Request, reply: Reply, local: bool) -> Result<Buf, WireError> {
    match (request, reply) {
        (&Request::Read { offset, len }, Reply::Data { data, crc }) => {
            let intact = data.len() == len as usize && (local || crc32c(data.as_slice()) == crc);
            if intact { Ok(data) } else { Err(WireError::Checksum { offset }) }
        }
        (&Request::Allocated { first, count, .. }, Reply::Regions { regions, next })
            if next.is_none_or(|next| next > first) =>
        {
            let covered = next.map_or(count, |next| count.min(next - first));
            Ok(allocation_map(first, covered, regions))
        }
        (_, Reply::Failed(error)) => Err(error),
        _ => Err(WireError::Invalid { reason: "unexpected reply to a read".into() }),
    }
}

/// One byte for each of the `count` regions from `first` on, which is 1 if the region is `allocated`.
fn allocation_map(first: u32, count: u32, allocated: Vec<u32>) -> Buf {
    let mut map = BufMut::zeroed(count as usize);
    for region in allocated {
        if (first..first + count).contains(&region) {
            map.as_mut_slice()[(region - first) as usize] = 1;
        }
    }
    map.freeze()
}

/// Retries a read that `member` could not answer.
pub(super) fn retry_elsewhere(cx: &mut impl Context<Foreground>, seq: u64, member: usize) {
    let in_sync = cx.which(Member::in_sync);
    let Some(req) = cx.in_flight_mut(seq) else { return };
    req.recall();
    if in_sync.without(req.avoided()).is_empty() {
        unreadable(cx, seq);
    } else if cx.member(member).is_up() {
        launch(cx, seq);
    } else {
        // The link has just failed, and the ISR may have to change before any read can be answered.
        cx.own().reads.parked.push(seq);
    }
}

/// Handles a read that has failed on every ISR member. The members may have different bad blocks,
/// so they are repaired from each other and the read is tried once more.
fn unreadable(cx: &mut impl Context<Foreground>, seq: u64) {
    let is_curable = cx.which(Member::is_source).len() > 1;
    let Some(req) = cx.in_flight_mut(seq) else { return };
    // A single block that no member can read cannot be repaired. Its read may also belong to a partial
    // write, which holds the range lock that the repair would need.
    if let Request::Read { offset, len } = *req.request()
        && is_curable
        && !req.notes.repaired
        && u64::from(len) != BLOCK
    {
        req.notes.note_repair();
        req.clear_avoided();
        cx.raise(Event::Unreadable { bytes: offset..offset + u64::from(len), seq });
    } else if let Some(io) = req.io()
        && !deferred_reads::defer(cx, seq)
    {
        cx.finish(seq);
        cx.complete(io.requester, Err(IoError::Io));
    }
}
