//! The links to the members, the seal that starts each link (R3), and the leases that replies grant
//! (R8).

use super::durability::CachedWrites;
use super::event::{Answer, Outcome};
use super::in_flight::InFlightRequest;
use super::mask::Mask;
use super::member::{Link, Member, ReadBack};
use super::purpose::Purpose;
use super::recent::Content;
use super::state::Core;
use super::unverified::Unverified;
use crate::api::{LinkId, Output};
use core::time::Duration;
use types::Instant;
use types::plant::{Bug, planted};
use wire::{Hello, Reply, Request, Role, SealInfo};

/// The delay between connection attempts.
pub const RECONNECT_BACKOFF: Duration = Duration::from_millis(500);
/// How long a disk may need to report a bad sector. It is the kernel's timeout for a disk command.
pub const BAD_SECTOR_TIMEOUT: Duration = Duration::from_secs(30);
/// A disk that has been stalled for this long is hung, rather than busy with a bad sector.
pub const HUNG_DISK: Duration = BAD_SECTOR_TIMEOUT.saturating_mul(2);
/// A disk counts as stalled after this long without progress.
const DISK_STALL: Duration = Duration::from_secs(1);

/// The engine's verdict on a member that has just been sealed.
#[must_use]
pub enum Admission {
    /// The member is required, and its unanswered requests have been resent.
    Resumed,
    /// No request was waiting for the member.
    Idle,
    /// The link must be closed, for this human-readable reason.
    Rejected(&'static str),
}

impl Core {
    pub fn member_of(&self, link: LinkId) -> Option<usize> {
        self.members.iter().position(|member| member.link_id() == Some(link))
    }

    pub fn connect(&mut self, index: usize) {
        let link = self.new_link();
        self.members[index].link = Link::Connecting { id: link, since: self.now() };
        let member = &self.members[index];
        let config = self.config();
        let hello = Hello {
            cluster: config.cluster,
            to: member.spec.node,
            pool: member.spec.pool,
            volume: config.volume,
            replica: member.spec.replica,
            incarnation: member.spec.incarnation,
            // Raft may not know yet about a seal that this engine has already seen.
            sealed: member.info.map_or(member.spec.sealed, |info| info.epoch),
            epoch: config.epoch,
            instance: config.instance,
            process: config.process,
            role: Role::Engine,
        };
        self.emit(Output::Connect { link, address: member.spec.address, hello });
    }

    /// Sends the seal, which is the first request on every link.
    pub fn connected(&mut self, link: LinkId) {
        let Some(index) = self.member_of(link) else { return };
        self.members[index].link = Link::Sealing { id: link, since: self.now() };
        self.members[index].heard = self.now();
        self.members[index].read_back = None;
        self.send_to(index, Purpose::Seal, Request::Seal);
    }

    /// Evaluates a member's reply to the seal. Returns `None` if its link has been closed since, or
    /// if the verdict is left to [`Self::read_back_answered`].
    pub fn seal_answered(&mut self, index: usize, info: SealInfo) -> Option<Admission> {
        let member = &self.members[index];
        member.link_id()?;
        let Some(before) = member.info else { return self.admit(index, info) };
        if info.last_closed < before.last_closed {
            let found = info.last_closed;
            let known = before.last_closed;
            let evidence = format!(
                "its last closed era is epoch {}, era {}, but it had reached epoch {}, era {}",
                found.epoch, found.era.0, known.epoch, known.era.0
            );
            return Some(self.reject_older_image(index, &evidence));
        }
        let ranges = member.recent.to_read_back(before.boot != info.boot);
        // A stale member is rejected whatever it would read back.
        if ranges.is_empty() || member.stale {
            return self.admit(index, info);
        }
        self.members[index].read_back = Some(ReadBack { info, unanswered: ranges.len() });
        for range in ranges {
            let read = Request::Read { offset: range.offset, len: range.len as u32 };
            self.send_to(index, Purpose::ReadBack(range.content), read);
        }
        None
    }

    /// Evaluates the answer to one of the reads that follow a seal, and gives the verdict once it is
    /// certain. A range that the member cannot read proves nothing, and is left to the repair.
    pub fn read_back_answered(&mut self, expected: Content, answer: &Answer) -> Option<Admission> {
        let now = self.now();
        let member = &mut self.members[answer.member];
        let Link::Sealing { since, .. } = &mut member.link else { return None };
        match &answer.outcome {
            Outcome::Disconnected => return None,
            Outcome::Replied(Reply::Data { data, .. }) if !expected.matches(data) => {
                let evidence = "it lacks a write that it had confirmed";
                return Some(self.reject_older_image(answer.member, evidence));
            }
            Outcome::Replied(_) | Outcome::Refused(_) => *since = now,
        }
        let ReadBack { info, unanswered } = member.read_back.take()?;
        if unanswered > 1 {
            member.read_back = Some(ReadBack { info, unanswered: unanswered - 1 });
            return None;
        }
        self.admit(answer.member, info)
    }

    /// Fails a member that is an older image, if the volume can continue without it. Otherwise the
    /// engine keeps reconnecting, because the right data may return (R11).
    fn reject_older_image(&mut self, index: usize, evidence: &str) -> Admission {
        let reason = format!("the replica is an older image: {evidence}");
        let is_needed = self.members[index].in_sync()
            && !self.is_attaching()
            && self.which(Member::is_source).is_empty();
        if is_needed {
            self.members[index].older_image = Some(reason);
        } else {
            self.set_broken(index, reason, true);
        }
        Admission::Rejected("the replica is an older image")
    }

    /// Brings up the link of a member that is not an older image.
    fn admit(&mut self, index: usize, info: SealInfo) -> Option<Admission> {
        let next_seq = self.next_seq();
        let member = &mut self.members[index];
        let id = member.link_id()?;
        member.link = Link::Up { id };
        member.cached = CachedWrites::unknown(next_seq);
        member.failures = 0;
        member.silent = false;
        member.stalled_since = None;
        member.late_since = None;
        member.unverified =
            if info.unverified { Unverified::Unlisted } else { Unverified::default() };
        member.older_image = None;
        let before = member.info.replace(info);
        let has_new_boot_id = before.is_some_and(|before| before.boot != info.boot);
        if has_new_boot_id {
            member.recent.rebooted();
        }
        Some(self.judge_sealed(index, info.size, has_new_boot_id))
    }

    /// Decides whether a member whose replica has `replica_size` bytes may keep its new link.
    fn judge_sealed(
        &mut self,
        index: usize,
        replica_size: u64,
        has_new_boot_id: bool,
    ) -> Admission {
        let volume_size = self.config().size;
        let attaching = self.is_attaching();
        let member = &mut self.members[index];
        // During the attach, `lifecycle::attach` judges the members by their seal replies alone.
        let counts = member.is_required() && !attaching;
        let rebooted = counts && has_new_boot_id && !planted(Bug::KeepIsrAfterReboot);
        if member.stale {
            Admission::Rejected("the replica must be resynced")
        } else if replica_size < volume_size {
            // The replica missed an expansion. Its node will resize it, so retry later. The next
            // seal will no longer reveal a reboot, so record that now.
            member.stale |= rebooted;
            member.only_rebooted = false;
            Admission::Rejected("the replica is smaller than the volume")
        } else if rebooted {
            // The replica may have lost acknowledged writes (R9). Its own `same_boot` flag is not
            // used, because it may refer to an earlier epoch. A stale member gets no link, so it
            // receives no writes and closes no era.
            member.stale = true;
            member.only_rebooted = true;
            for (_, req) in self.in_flight.iter_mut() {
                req.host_rebooted(index);
            }
            Admission::Rejected("the replica's host rebooted or its pool was reopened")
        } else if counts {
            self.resend_all(index);
            Admission::Resumed
        } else {
            Admission::Idle
        }
    }

    /// Resends the requests that the member has yet to answer. Their old link is closed, so no
    /// duplicate reply can arrive.
    fn resend_all(&mut self, index: usize) {
        let open =
            self.in_flight.iter().filter(|(_, req)| req.is_launched() && req.waiting().has(index));
        for seq in open.map(|(seq, _)| seq).collect::<Vec<_>>() {
            self.resend(seq, index);
        }
    }

    /// The length of the leases that pings ask for.
    pub fn lease_length(&self) -> Duration {
        self.lease_length.requested()
    }

    pub fn set_lease_length(&mut self, length: Duration) {
        self.lease_length.set(length);
    }

    pub fn ping(&mut self, index: usize) {
        self.members[index].pinged = self.now();
        self.send_to(index, Purpose::Ping, Request::Ping { lease: self.lease_length() });
    }

    /// Records that the member is alive and extends its lease. Returns the purpose of the request,
    /// unless the reply is unexpected.
    #[inline]
    pub(super) fn record_reply(
        &mut self,
        index: usize,
        seq: u64,
        reply: &Reply,
    ) -> Option<Purpose> {
        let now = self.now();
        let next_seq = self.next_seq();
        let member = &mut self.members[index];
        member.heard = now;
        let req = self.in_flight.get_mut(seq).filter(|req| req.expects(index))?;
        member.alive_at = member.alive_at.max(req.sent());
        let trusted_until = req.sent().after(self.lease_length.trusted(req.request()));
        if let Reply::Pong { stalled_ms, available, cache, .. } = *reply {
            member.cached.disk = cache;
            member.space_limit = self.unreplicated.space_limit(available);
            let stalled = Duration::from_millis(stalled_ms);
            member.stalled_since = (stalled >= DISK_STALL).then(|| now.before(stalled));
            let late = now >= trusted_until;
            if !late {
                member.late_since = None;
            } else if member.late_since.is_none() {
                member.late_since = Some(now);
            }
        }
        if matches!(reply, Reply::Done) {
            record_success(member, req, req.is_durable_on(index), seq, next_seq);
        }
        // The reply to a seal grants no lease, because it may have waited long for an earlier
        // engine's lease to expire. Nor does a replica that may yet turn out to be an older image.
        if !matches!(reply, Reply::Failed(_)) && !req.purpose().precedes_admission() {
            member.lease = member.lease.max(trusted_until);
        }
        Some(req.purpose())
    }

    /// Records that the link is about to be failed because of its silence.
    pub fn set_silent(&mut self, index: usize) {
        self.members[index].silent = true;
    }

    /// Whether the engine holds a lease from every ISR member (R8).
    pub fn leases_held(&self) -> bool {
        self.leaseless().is_empty()
    }

    /// The members whose lease is needed but has expired.
    pub fn leaseless(&self) -> Mask {
        self.which(|m| {
            m.lease <= self.now() && self.needs_lease_of(m) && !planted(Bug::ForgetReadLease)
        })
    }

    fn needs_lease_of(&self, member: &Member) -> bool {
        // A member whose `Grow` may have been committed could already be the source of a later
        // epoch.
        member.in_sync() || self.grow_pending(member)
    }

    /// Restarts the silence timers after this process was stalled, because replies may be waiting
    /// unread in its sockets. Leases are not extended (R8).
    pub fn reset_silence_timers(&mut self) {
        let now = self.now();
        for member in &mut self.members {
            member.heard = now;
            if planted(Bug::TrustSilence) {
                member.alive_at = now;
            }
            if let Link::Connecting { since, .. } | Link::Sealing { since, .. } = &mut member.link {
                *since = now;
            }
        }
    }

    /// Closes the member's link, if it has one, and allows an immediate reconnect.
    pub fn drop_link(&mut self, index: usize) {
        self.close_link(index, Duration::ZERO);
    }

    pub(super) fn close_link(&mut self, index: usize, pause: Duration) {
        if let Some(link) = self.members[index].link_id() {
            self.emit(Output::Disconnect { link });
            self.members[index].link = Link::Down { retry: self.now().after(pause) };
        }
    }

    /// Closes the member's link, discards its lease, and delays reconnecting by `pause`.
    pub(super) fn cut_off(&mut self, index: usize, pause: Duration) {
        self.drop_link(index);
        self.members[index].link = Link::Down { retry: self.now().after(pause) };
        self.members[index].lease = Instant(0);
    }

    pub(super) fn record_link_failure(&mut self, index: usize, why: &'static str) {
        // A member with a stalled disk accepts a new link at once, which would cancel its removal.
        // The removal may need an election first, because the leader's log may be on that disk.
        let member = &self.members[index];
        let timeout = self.config().timeouts.disk;
        let evicted = member.is_source()
            && member.stalled_since.is_some_and(|since| self.waited(since) >= timeout)
            && !self.which(Member::is_working).is_empty();
        self.cut_off(index, if evicted { timeout } else { RECONNECT_BACKOFF });
        self.members[index].disconnect_reason = why;
        self.members[index].failures += 1;
    }
}

/// Updates what `member` is known to have, and to have on stable storage, after it has completed `req`.
/// `next_seq` is the number of the next request.
#[inline]
fn record_success(
    member: &mut Member,
    req: &InFlightRequest,
    is_durable_write: bool,
    seq: u64,
    next_seq: u64,
) {
    let syncs = is_durable_write || is_flush(req.request());
    if syncs {
        member.cached.synced(seq);
    } else if req.request().is_change() {
        member.cached.changed(next_seq);
    }
    if matches!(req.purpose(), Purpose::Foreground(_) | Purpose::EraFlush) && member.is_required() {
        // A durable write covers itself.
        member.recent.changed(req.request(), if is_durable_write { seq } else { next_seq });
        if syncs {
            member.recent.flushed(seq);
        }
    }
}

fn is_flush(request: &Request) -> bool {
    matches!(request, Request::Flush | Request::OrderedFlush)
}
