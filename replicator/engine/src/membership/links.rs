//! When a member is connected to, pinged, and taken as gone.

use crate::api::LinkId;
use crate::core::{
    Admission, Answer, Bus, Event, Link, Member, Outcome, Phase, Standing, StopStep,
};
use core::time::Duration;
use types::LEASE;
use wire::{Reply, WireError};

/// A connection that does not come about in this time is given up and tried again.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1000);
/// A silent link is pinged this often, so that leases live and a dead peer is noticed.
const PING: Duration = Duration::from_millis(800);
/// Likewise while a read waits for its lease.
const PING_WANTED: Duration = Duration::from_millis(100);
/// A peer that owes an answer and says nothing for this long is taken as gone.
const SILENCE: Duration = Duration::from_millis(2000);

/// Looks after the link of one member; `reads_wait` if some do for leases.
pub fn tend(bus: &mut impl Bus, index: usize, reads_wait: bool) {
    let (member, now) = (bus.member(index), bus.now());
    match member.link {
        Link::Down { retry } if retry <= now && is_wanted(member, bus.phase()) => {
            bus.connect(index)
        }
        Link::Connecting { since, .. } if now.since(since) > CONNECT_TIMEOUT => {
            bus.lose_link(index, "it could not be connected to in time");
        }
        // A seal may wait for a lease (R3), never longer.
        Link::Sealing { since, .. } if now.since(since) > LEASE + CONNECT_TIMEOUT => {
            bus.lose_link(index, "it did not seal in time");
        }
        Link::Up { .. } if now.since(member.heard) > SILENCE => {
            bus.lose_link(index, "it was silent for too long");
        }
        Link::Up { .. } => {
            // A read that waits for the lease need not wait for the next turn.
            let due = if reads_wait && member.lease <= now {
                now.since(member.pinged) >= PING_WANTED
            } else {
                now.since(member.heard.max(member.pinged)) >= PING
            };
            if due {
                bus.ping(index);
            }
        }
        Link::Down { .. } | Link::Connecting { .. } | Link::Sealing { .. } => {}
    }
}

/// Connects at once, and not after a pause or when TCP repeats a lost SYN.
pub(super) fn node_is_back(bus: &mut impl Bus, index: usize) {
    let member = bus.member(index);
    if matches!(member.link, Link::Down { .. } | Link::Connecting { .. })
        && is_wanted(member, bus.phase())
    {
        bus.drop_link(index);
        bus.connect(index);
    }
}

fn is_wanted(member: &Member, phase: &Phase) -> bool {
    if member.broken || member.unfit || (member.removed && !member.counts()) {
        return false;
    }
    match phase {
        Phase::New | Phase::Failed { .. } | Phase::Stopped => false,
        Phase::Active => member.standing != Standing::Failed,
        // Who has closed would grant a new lease, which nobody gives back (R3).
        Phase::Stopping(StopStep::Closing) => false,
        Phase::Attaching | Phase::Activating | Phase::Stopping(_) => member.counts(),
    }
}

pub fn seal_answered(bus: &mut impl Bus, Answer { member, outcome, .. }: Answer) {
    let Outcome::Replied(Reply::Sealed(info)) = outcome else { return };
    match bus.admit(member, info) {
        None | Some(Admission::Resumed) => {}
        Some(Admission::Idle) => bus.raise(Event::MemberSealed),
        Some(Admission::Rejected(why)) => bus.lose_link(member, why),
        Some(Admission::Failed(reason)) => {
            bus.member_error(member, &WireError::ReplicaFailed { reason })
        }
    }
}

pub fn disconnected(bus: &mut impl Bus, link: LinkId) {
    if let Some(member) = bus.member_of(link) {
        bus.lose_link(member, "the connection ended");
    }
}
