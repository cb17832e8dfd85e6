//! Links to the members, the seals that open them (R3), and the leases that their answers grant (R8).

use super::mask::Mask;
use super::member::{Link, Member};
use super::purpose::Purpose;
use super::state::Core;
use crate::api::{LinkId, Output};
use core::time::Duration;
use types::plant::{Bug, planted};
use types::{Instant, LEASE_ENGINE};
use wire::{Hello, Reply, Request, Role, SealInfo};

/// Pause between connection attempts.
pub const RECONNECT: Duration = Duration::from_millis(500);

/// What a member's seal shows.
#[must_use]
pub enum Admission {
    /// It counts, and has been sent again what it owes.
    Resumed,
    /// Nothing was waiting for it.
    Idle,
    /// Its link must go; why, for people.
    Rejected(&'static str),
    /// It has failed for good (R11); why, for people.
    Failed(String),
}

impl Core {
    pub fn member_of(&self, link: LinkId) -> Option<usize> {
        self.members.iter().position(|member| member.link_id() == Some(link))
    }

    pub fn connect(&mut self, index: usize) {
        let link = self.new_link();
        self.members[index].link = Link::Connecting { id: link, since: self.now() };
        let (member, config) = (&self.members[index], self.config());
        let hello = Hello {
            cluster: config.cluster,
            to: member.spec.node,
            volume: config.volume,
            replica: member.spec.replica,
            incarnation: member.spec.incarnation,
            // What it has sealed for us Raft need not have heard of yet.
            sealed: member.info.map_or(member.spec.sealed, |info| info.epoch),
            epoch: config.epoch,
            instance: config.instance,
            process: config.process,
            role: Role::Engine,
        };
        self.emit(Output::Connect { link, address: member.spec.address, hello });
    }

    /// The first thing on every link is the seal.
    pub fn connected(&mut self, link: LinkId) {
        let Some(index) = self.member_of(link) else { return };
        self.members[index].link = Link::Sealing { id: link, since: self.now() };
        self.members[index].heard = self.now();
        self.ask(index, Purpose::Seal, Request::Seal);
    }

    /// A member has sealed our epoch; nothing if it has no link.
    pub fn admit(&mut self, index: usize, info: SealInfo) -> Option<Admission> {
        let (size, attaching) = (self.config().size, self.is_attaching());
        let member = &mut self.members[index];
        let id = member.link_id()?;
        member.link = Link::Up { id };
        member.failures = 0;
        let before = member.info.replace(info);
        if let Some(before) = before
            && info.last_sealed < before.last_sealed
        {
            let (found, known) = (info.last_sealed, before.last_sealed);
            let reason = format!(
                "it is an older image: it has sealed epoch {}, era {}, and once epoch {}, era {}",
                found.epoch, found.era.0, known.epoch, known.era.0
            );
            return Some(Admission::Failed(reason));
        }
        // Until the source is chosen, what a seal says about itself is all that matters.
        let counts = member.counts() && !attaching;
        let rebooted = counts
            && before.is_some_and(|before| before.boot != info.boot)
            && !planted(Bug::KeepIsrAfterReboot);
        Some(if member.unfit {
            Admission::Rejected("it must be resynced")
        } else if info.size < size {
            // It missed an expansion: its node's reconciler will grow it; ask again later. The
            // next seal will not show a reboot any more, so it counts as one.
            member.unfit |= rebooted;
            Admission::Rejected("it is smaller than the volume")
        } else if rebooted {
            // It may have lost acknowledged writes (R9). What the seal says about itself is not asked: `unbroken` may
            // be about an earlier epoch. No link while it is unfit: it gets nothing, and no era is sealed on it.
            member.unfit = true;
            self.flights.iter_mut().for_each(|(_, flight)| flight.memory_lost(index));
            Admission::Rejected("its host lost its memory")
        } else if counts {
            self.resend(index, id);
            Admission::Resumed
        } else {
            Admission::Idle
        })
    }

    /// Answers to the first sending cannot come any more: that link is closed.
    fn resend(&mut self, index: usize, link: LinkId) {
        let now = self.now();
        for (seq, flight) in self.flights.iter_mut() {
            if flight.is_launched() && flight.waiting().has(index) {
                flight.ask_again(now);
                self.out.emit(Output::Send { link, seq, request: flight.request().clone() });
            }
        }
    }

    pub fn ping(&mut self, index: usize) {
        self.members[index].pinged = self.now();
        self.ask(index, Purpose::Ping, Request::Ping);
    }

    /// Notes a sign of life and the lease; returns what the reply is for, if it is expected.
    #[inline]
    pub(super) fn hear(&mut self, index: usize, seq: u64, reply: &Reply) -> Option<Purpose> {
        let now = self.now();
        let member = &mut self.members[index];
        member.heard = now;
        let flight = self.flights.get_mut(seq).filter(|flight| flight.expects(index))?;
        member.spoke = member.spoke.max(flight.sent());
        // A seal's answer is not counted as a lease: it may have waited long for another's.
        if !matches!(reply, Reply::Failed(_)) && !matches!(flight.purpose(), Purpose::Seal) {
            member.lease = member.lease.max(flight.sent().after(LEASE_ENGINE));
        }
        Some(flight.purpose())
    }

    /// R8: whether every ISR member still grants us its lease.
    pub fn leases_held(&self) -> bool {
        self.leaseless().is_empty()
    }

    /// The members whose lease is needed and over.
    pub fn leaseless(&self) -> Mask {
        // One whose `Grow` may have been committed could be the source of a later epoch already.
        let needed = |m: &Member| m.in_sync() || self.grow_pending(m);
        self.which(|m| m.lease <= self.now() && needed(m) && !planted(Bug::ForgetReadLease))
    }

    /// After the process stood still the peers' answers may still lie in our sockets: their silence is counted from
    /// now. Leases are not forgiven (R8).
    pub fn forgive_silence(&mut self) {
        let now = self.now();
        for member in &mut self.members {
            member.heard = now;
            if planted(Bug::TrustSilence) {
                member.spoke = now;
            }
            if let Link::Connecting { since, .. } | Link::Sealing { since, .. } = &mut member.link {
                *since = now;
            }
        }
    }

    /// Closes the member's link, if it has one; the next may be made at once.
    pub fn drop_link(&mut self, index: usize) {
        self.close_link(index, Duration::ZERO);
    }

    pub(super) fn close_link(&mut self, index: usize, pause: Duration) {
        if let Some(link) = self.members[index].link_id() {
            self.emit(Output::Disconnect { link });
            self.members[index].link = Link::Down { retry: self.now().after(pause) };
        }
    }

    /// The member has neither link nor lease afterwards.
    pub(super) fn cut_off(&mut self, index: usize, pause: Duration) {
        self.drop_link(index);
        self.members[index].link = Link::Down { retry: self.now().after(pause) };
        self.members[index].lease = Instant(0);
    }

    pub(super) fn link_failed(&mut self, index: usize, why: &'static str) {
        self.cut_off(index, RECONNECT);
        self.members[index].link_lost = why;
        self.members[index].failures += 1;
    }
}
