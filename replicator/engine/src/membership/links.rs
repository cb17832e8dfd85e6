//! Keeps the links alive: decides when to connect to a member, when to ping it, and when to treat
//! it as unreachable.

use crate::api::LinkId;
use crate::core::{
    Admission, Answer, BAD_SECTOR_TIMEOUT, Bus, Content, Core, Event, Link, Member, MemberState,
    Outcome, Phase, StopStep,
};
use core::time::Duration;
use types::LEASE;
use wire::Reply;

/// A connection attempt is aborted and retried after this long.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1000);
/// How much later than due a ping may be sent, because the engine's timer is coarse.
const PING_SLACK: Duration = Duration::from_millis(200);
/// The ping interval while a read is waiting for the member's lease.
const URGENT_PING_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the timers of one member's link. `reads_wait` tells whether any read is waiting for leases.
pub fn keepalive(bus: &mut impl Bus, index: usize, reads_wait: bool) {
    let member = bus.member(index);
    let now = bus.now();
    match member.link {
        Link::Down { retry } if retry <= now && needs_link(member, bus.phase()) => {
            bus.connect(index)
        }
        Link::Connecting { since, .. } if now.since(since) > CONNECT_TIMEOUT => {
            bus.fail_link(index, "the connection attempt timed out");
        }
        Link::Sealing { since, .. } if now.since(since) > seal_timeout(bus, member) => {
            bus.fail_link(index, "the seal timed out");
        }
        // A replica refuses a ping that follows the `Close`, which would make the stop unclean. The
        // stop's own timeout covers a replica that never answers.
        Link::Up { .. } if matches!(bus.phase(), Phase::Stopping(StopStep::Closing)) => {}
        Link::Up { .. } if now.since(member.heard) > bus.config().timeouts.link => {
            bus.set_silent(index);
            bus.fail_link(index, "the replica stopped responding");
        }
        Link::Up { .. } => {
            // Renew an expired lease sooner if a read is waiting for it.
            let urgent = reads_wait && member.lease <= now;
            let interval = if urgent { URGENT_PING_INTERVAL } else { ping_interval(bus) };
            if now.since(member.pinged) >= interval {
                bus.ping(index);
            }
        }
        Link::Down { .. } | Link::Connecting { .. } | Link::Sealing { .. } => {}
    }
}

/// Each link is pinged three times per lease, to renew that and to detect a dead peer or a stalled
/// disk. Other replies cannot replace the pings: they may have been queued for longer than a lease.
fn ping_interval(core: &Core) -> Duration {
    (core.lease_length() / 3).saturating_sub(PING_SLACK)
}

fn seal_timeout(core: &Core, member: &Member) -> Duration {
    // A new link would meet the same bad sector.
    if member.is_reading_back() && core.which(Member::is_source).is_empty() {
        return BAD_SECTOR_TIMEOUT + CONNECT_TIMEOUT;
    }
    // A seal may have to wait for an earlier engine's lease to expire (R3), but no longer.
    LEASE + CONNECT_TIMEOUT
}

/// Reconnects without waiting for the backoff or for TCP to retransmit a SYN.
pub(super) fn reconnect_now(core: &mut Core, index: usize) {
    let member = core.member(index);
    if matches!(member.link, Link::Down { .. } | Link::Connecting { .. })
        && needs_link(member, core.phase())
    {
        core.drop_link(index);
        core.connect(index);
    }
}

fn needs_link(member: &Member, phase: &Phase) -> bool {
    if member.broken || member.stale || (member.removed && !member.is_required()) {
        return false;
    }
    match phase {
        Phase::New | Phase::Failed { .. } | Phase::Stopped => false,
        Phase::Active => member.state != MemberState::Failed,
        // A replica that has closed its session would grant a new lease, which would never be
        // returned (R3).
        Phase::Stopping(StopStep::Closing) => false,
        Phase::Attaching | Phase::Activating | Phase::Stopping(_) => member.is_required(),
    }
}

pub fn seal_answered(bus: &mut impl Bus, Answer { member, outcome, .. }: Answer) {
    let Outcome::Replied(Reply::Sealed(info)) = outcome else { return };
    let admission = bus.seal_answered(member, info);
    conclude(bus, member, admission);
}

pub fn read_back_answered(bus: &mut impl Bus, expected: Content, answer: &Answer) {
    let admission = bus.read_back_answered(expected, answer);
    conclude(bus, answer.member, admission);
}

fn conclude(bus: &mut impl Bus, member: usize, admission: Option<Admission>) {
    match admission {
        None | Some(Admission::Resumed) => {}
        Some(Admission::Idle) => bus.raise(Event::MemberSealed),
        Some(Admission::Rejected(why)) => bus.fail_link(member, why),
    }
}

pub fn disconnected(bus: &mut impl Bus, link: LinkId) {
    if let Some(member) = bus.member_of(link) {
        bus.fail_link(member, "the connection was closed");
    }
}
