//! Proposes changes of the ISR to Raft.
//!
//! The ISR shrinks when a member is disconnected, stale or broken; writes that it missed are
//! acknowledged only after the change has been committed (R4). It grows when a resync target has
//! all data on its disk (R5).
//!
//! Only one proposal is pending at a time, and each is a compare-and-set on the ISR version. A
//! proposal with an unknown outcome may still be committed later, so the engine keeps proposing
//! until it learns of a newer version. If it no longer wants any change, it proposes an empty
//! shrink, whose only effect is to raise the version.

use super::links;
use super::suspicion::{Suspicion, Verdict};
use crate::api::{IsrAnswer, IsrChange, IsrView};
use crate::core::{Context, Core, Event, Mask, Member, MemberState, Phase, StopStep};
use core::time::Duration;
use types::plant::{Bug, planted};
use types::{Instant, IoError};

/// The delay before a proposal is repeated.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Decides what to propose to Raft, and when.
#[derive(Default)]
pub struct Proposer {
    /// When to propose again, if the outcome of the pending proposal is unknown.
    retry: Option<Instant>,
    /// Nothing is proposed before this time.
    pause_until: Instant,
    /// When the engine started to check that the members that would remain in the ISR are alive.
    probing_since: Option<Instant>,
    suspicion: Suspicion,
}

impl Proposer {
    /// Whether a `Shrink` is waiting for a reply from a member that would remain.
    pub fn is_probing(&self) -> bool {
        self.probing_since.is_some()
    }

    /// Whether a silent member is being given time to return.
    pub fn is_waiting(&self) -> bool {
        self.suspicion.is_open()
    }

    /// Restarts that check after a stall, because earlier replies no longer prove anything.
    pub fn stalled(&mut self) {
        self.probing_since = None;
    }

    fn next_change(&mut self, core: &mut Core) -> Option<IsrChange> {
        // If the leader has marked a node as down, it has already ruled out a general outage.
        let silent = core.which(|m| m.in_sync() && m.silent && !m.spec.node_down);
        // A check that is under way is seen through even if the members are back, for its probation.
        let checking = self.suspicion.is_open() && core.proposal().is_some();
        let verdict = self.suspicion.judge(!silent.is_empty() || checking, core.now());
        if let Some(open) = core.proposal() {
            if self.retry.is_none_or(|at| at > core.now()) {
                return None;
            }
            if is_repeated(core, &open.change) {
                // Repeat the change, because only its outcome reveals the current ISR.
                return Some(open.change.clone());
            }
        }
        let staying = core.which(Member::is_source);
        let leaving = core.which(Member::in_sync).without(staying);
        // The ISR is never empty (R4), so wait for the last member until the I/O times out.
        let shrinks = !leaving.is_empty() && !staying.is_empty();
        if shrinks && (verdict == Verdict::Drop || silent.is_empty()) {
            let replicas = leaving.iter().map(|index| core.member(index).spec.replica).collect();
            return self.survivor_confirmed(core, staying).then_some(IsrChange::Shrink(replicas));
        }
        self.probing_since = None;
        // A change that removes no member shows whether the quorum shares the outage (see `suspicion.rs`).
        if shrinks && verdict == Verdict::CheckQuorum {
            return Some(IsrChange::Shrink(Vec::new()));
        }
        if core.proposal().is_some() {
            // The pending change is obsolete: the leaving member is back, or the joining one is no
            // longer complete. An empty shrink removes no member, but prevents the pending change
            // from being committed later.
            return Some(IsrChange::Shrink(Vec::new()));
        }
        next_growth(core)
    }

    /// Whether a member that would remain has proved to be alive since the shrink became necessary.
    /// A link looks healthy for a while after its host has died, and the leaving member might by
    /// then be the only one with all data.
    fn survivor_confirmed(&mut self, core: &mut Core, staying: Mask) -> bool {
        let asked = self.probing_since.unwrap_or(core.now());
        if !staying.common(core.which(|m| m.is_local() || m.alive_at >= asked)).is_empty() {
            self.probing_since = None;
            return true;
        }
        if self.probing_since.is_none() {
            self.probing_since = Some(asked);
            for index in staying.iter() {
                core.ping(index);
            }
        }
        false
    }
}

/// The `Grow` that is due, if any. It records the boot id of a member that was kept after a reboot (R9), or
/// else adds a resync target (R5).
fn next_growth(core: &mut Core) -> Option<IsrChange> {
    if !core.is_active() {
        return None;
    }
    if let Some(kept) = core.members().iter().find(|m| m.boot_unrecorded && m.is_source()) {
        return Some(kept.as_growth());
    }
    let growth = core.members().iter().find(|m| m.is_ready_to_join() && m.is_up())?.as_growth();
    // The mark that lists the target must be durable first (R30).
    core.unmarked().is_empty().then_some(growth)
}

/// Whether a change with an unknown outcome should be repeated as it is. A `Grow` is not if its
/// target was disconnected: the target may have lost writes, and in the ISR it could be chosen as a
/// source.
fn is_repeated(core: &Core, change: &IsrChange) -> bool {
    match change {
        IsrChange::Grow { add, .. } => {
            core.members().iter().any(|m| m.spec.replica == add.replica && m.is_healthy())
        }
        IsrChange::Shrink(_) => planted(Bug::RepeatShrink),
    }
}

/// Whether the member is connected, or was kept after a reboot and is about to be.
fn may_soon_serve(member: &Member) -> bool {
    // The link that revealed the reboot was closed, which counts as one failure.
    member.is_healthy() || (member.boot_unrecorded && !member.stale && member.failures <= 1)
}

/// Aborts the joins if no in-sync member is usable. A target could wait to join forever, because no in-sync
/// member can store its mark (R30).
fn abort_hopeless_joins(cx: &mut impl Context<Proposer>) {
    if cx.is_active()
        && cx.proposal().is_none()
        && cx.which(|m| m.in_sync() && !m.stale && !m.broken).is_empty()
    {
        for index in cx.which(|m| matches!(m.state, MemberState::Joining(_))).iter() {
            cx.raise(Event::TargetUnavailable(index));
        }
    }
}

pub fn propose_if_needed(cx: &mut impl Context<Proposer>) {
    abort_hopeless_joins(cx);
    let (own, core) = cx.split();
    // While a stop drains, the last requests may still need the ISR to shrink (R4).
    if !matches!(core.phase(), Phase::Active | Phase::Stopping(StopStep::Draining)) {
        return;
    }
    core.send_isr_mark();
    if core.now() < own.pause_until {
        return;
    }
    if core.which(|m| m.is_required() && !m.stale && !m.broken).is_empty() {
        // No member is certain to have all acknowledged writes, and the volume's user is still
        // running (R10).
        if !core.keep_last_member() {
            cx.fail(
                IoError::Io,
                "every in-sync replica failed, had a disk error or rebooted, so unflushed writes may be lost",
            );
        }
        return;
    }
    // An unreachable member may never return, and has nothing that a rebooted one lacks if all
    // writes were flushed.
    if core.which(|m| m.in_sync() && may_soon_serve(m)).is_empty() {
        core.keep_last_member();
    }
    if let Some(change) = own.next_change(core) {
        own.retry = None;
        core.propose(change);
    }
}

/// Handles Raft's answer to the proposal with this ticket.
pub fn answered(cx: &mut impl Context<Proposer>, ticket: u64, answer: IsrAnswer) {
    let (own, core) = cx.split();
    let Some(proposal) = core.proposal().filter(|open| open.ticket == ticket) else { return };
    match answer {
        IsrAnswer::Superseded => cx.supersede(),
        IsrAnswer::Unavailable => {
            own.suspicion.quorum_unavailable(core.now());
            own.retry = Some(core.now().after(RETRY_BACKOFF));
        }
        // The shrink was refused without a new version, so an earlier `Grow` could still be
        // committed.
        IsrAnswer::View(view)
            if proposal.grows.is_some()
                && matches!(proposal.change, IsrChange::Shrink(_))
                && view.version == core.isr_version() =>
        {
            own.retry = Some(core.now().after(RETRY_BACKOFF));
        }
        IsrAnswer::View(view) => {
            let change = proposal.change.clone();
            // Recording a boot id keeps the version, so a newer one means that it may have been refused.
            if let IsrChange::Grow { add: member, .. } = change
                && view.version == core.isr_version()
            {
                core.boot_recorded(member);
            }
            if own.suspicion.quorum_answered(core.now(), &core.config().timeouts) {
                for index in core.which(|m| m.silent).iter() {
                    links::reconnect_now(core, index);
                }
            }
            cx.adopt(&view);
            check_applied(cx, &change, &view);
            propose_if_needed(cx);
        }
    }
}

/// Backs off after a refused change, because repeating it at once would be refused again.
fn check_applied(cx: &mut impl Context<Proposer>, change: &IsrChange, view: &IsrView) {
    let refused = match change {
        IsrChange::Shrink(remove) => remove.iter().any(|replica| view.isr.contains(replica)),
        IsrChange::Grow { add, .. } => !view.isr.contains(&add.replica),
    };
    if refused {
        cx.own().pause_until = cx.now().after(RETRY_BACKOFF);
        if let IsrChange::Grow { add, .. } = change
            && let Some(index) = cx.index_of(add.replica)
        {
            cx.raise(Event::TargetUnavailable(index));
        }
    }
}
