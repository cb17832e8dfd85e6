//! Attaches the volume (R2): seals the reachable ISR members, makes sure that they are identical,
//! and has Raft activate the resulting ISR.
//!
//! After a clean detach the members are already identical. After a crash they may differ in
//! unacknowledged writes, and a member whose host rebooted may also have lost acknowledged writes
//! that were not flushed. The engine then chooses one source, preferring a member that has not
//! rebooted (R20). Other such members get about a second to be reconciled with it. The rest are
//! left out of the new ISR, and are resynced in the background once I/O has started.

use super::catch_up::{CatchUp, Progress};
use crate::api::{IsrView, Output};
use crate::core::{Answer, Bus, Context, Core, Event, Mask, Member, Phase};
use core::time::Duration;
use types::plant::{Bug, planted};
use types::{EraStamp, Instant, IoError, LEASE};

/// How long to wait for the members' seals. A seal may have to wait for an earlier engine's lease
/// (R3).
const SEAL_TIMEOUT: Duration = Duration::from_millis(LEASE.as_millis() as u64 + 2000);

/// The attach fails if no member at all has been sealed after this long.
const FIRST_SEAL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a [`CatchUp`], which copies at most 1 MiB, may delay the attach.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long reconciliation may delay the first I/O (R20).
const RECONCILE_TIMEOUT: Duration = Duration::from_millis(1000);

/// The progress of the attach during [`Phase::Attaching`].
#[derive(Default)]
pub struct Attach {
    step: Option<Step>,
    /// There is only one attempt, so no answer can belong to an earlier one.
    has_tried_catch_up: bool,
}

#[derive(Clone, Copy)]
enum Step {
    /// Waiting for seals (R2, R3).
    Sealing { since: Instant },
    /// The best source lacks unreplicated writes. Afterwards, the sealing that began at `since` continues.
    CatchingUp { catch_up: CatchUp, since: Instant, until: Instant },
    /// The previous attachment ended uncleanly, and the other members are being resynced from
    /// `source`.
    Reconciling {
        source: usize,
        until: Instant,
        /// When the final ping was sent to check that the source is still alive.
        asked: Option<Instant>,
    },
}

impl Attach {
    /// Adjusts the timers after the process was stalled until `now`.
    pub fn stalled(&mut self, now: Instant) {
        match &mut self.step {
            // The only member with all data may have replied during the stall, so wait again.
            Some(Step::Sealing { since }) => *since = now,
            Some(Step::CatchingUp { since, until, .. }) => {
                *since = now;
                *until = now.after(CATCH_UP_TIMEOUT);
            }
            // A reply from before the stall no longer proves that the source is alive.
            Some(Step::Reconciling { asked, .. }) => *asked = None,
            None => {}
        }
    }

    #[cfg(test)]
    pub fn has_pinged_source(&self) -> bool {
        matches!(self.step, Some(Step::Reconciling { asked: Some(_), .. }))
    }
}

fn step(cx: &mut impl Context<Attach>) -> Option<Step> {
    if cx.is_attaching() { cx.own().step } else { None }
}

pub fn start(cx: &mut impl Context<Attach>) {
    if !matches!(cx.phase(), Phase::New) {
        return;
    }
    cx.enter(Phase::Attaching);
    cx.own().step = Some(Step::Sealing { since: cx.now() });
    let in_sync = cx.which(Member::in_sync);
    for index in in_sync.iter() {
        cx.connect(index);
    }
    if in_sync.is_empty() {
        cx.fail(IoError::Io, "none of the in-sync replicas is known and ready");
    }
}

/// Takes the next step of the attach, if possible.
pub fn advance(cx: &mut impl Context<Attach>) {
    match step(cx) {
        Some(Step::Sealing { .. }) => check_sealed(cx),
        Some(Step::Reconciling { .. }) => check_reconciled(cx),
        Some(Step::CatchingUp { until, .. }) if cx.now() >= until => end_catch_up(cx, false),
        Some(Step::CatchingUp { .. }) | None => {}
    }
}

/// Chooses the source once enough members have been sealed.
pub fn check_sealed(cx: &mut impl Context<Attach>) {
    let Some(Step::Sealing { since }) = step(cx) else { return };
    let waited = cx.now().since(since);
    let sealed = cx.which(|m| m.in_sync() && m.is_up());
    let newest = last_closed_era(cx, sealed);
    let intact = sealed.common(cx.which(|m| is_intact(m, newest)));
    let lacks_intact_source = intact.without(cx.lagging_at_resume()).is_empty();
    let pending = cx.which(|m| m.in_sync() && !m.is_up() && is_awaited(m, lacks_intact_source));
    if sealed.is_empty() {
        if waited > FIRST_SEAL_TIMEOUT {
            cx.fail(IoError::Io, "no in-sync replica could be sealed");
        }
    } else if pending.is_empty() || waited > SEAL_TIMEOUT {
        choose_source(cx, since, sealed, intact);
    }
}

/// Whether the member cannot have lost a write. `newest` is the latest era that a sealed member has closed.
fn is_intact(member: &Member, newest: Option<EraStamp>) -> bool {
    let Some(info) = member.info else { return false };
    // A member that is unwritten since its last clean close loses nothing in a reboot. But if another
    // has closed a later era, it may be an image from before the writes (R11).
    let may_be_older_image = info.clean && Some(info.last_closed) < newest;
    info.same_boot && !may_be_older_image
}

/// Whether the attach waits for the seal of a member that is not connected yet.
fn is_awaited(member: &Member, lacks_intact_source: bool) -> bool {
    if member.broken {
        return false;
    }
    // Keep waiting for an unreachable member only while all sealed ones may have lost writes. A
    // member whose node is marked as down may still be reachable from here, so in that case it gets
    // one attempt.
    let is_untried = member.failures == 0;
    if member.spec.node_down {
        lacks_intact_source && is_untried
    } else {
        lacks_intact_source || is_untried
    }
}

/// The latest era that any of `members` has closed.
fn last_closed_era(core: &Core, members: Mask) -> Option<EraStamp> {
    members.iter().filter_map(|index| core.member(index).last_closed()).max()
}

/// Whether the member was closed cleanly. One with an older closed era than the `newest` is an older image,
/// even if it claims to be clean.
fn is_cleanly_detached(member: &Member, newest: Option<EraStamp>) -> bool {
    member.info.is_some_and(|info| info.clean) && member.last_closed() == newest
}

/// What speaks against a member as the source (R20), the gravest first. The member with the least is chosen.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    may_have_lost_writes: bool,
    has_closed_older_era: bool,
    /// A source without trusted checksums could spread its bit rot.
    has_unverified_blocks: bool,
    is_remote: bool,
}

/// The best source `among` these members. Of equals, it is the one with the lowest index.
fn best_source(core: &Core, among: Mask, intact: Mask, newest: Option<EraStamp>) -> Option<usize> {
    among.iter().min_by_key(|index| {
        let member = core.member(*index);
        Drawbacks {
            may_have_lost_writes: may_have_lost_writes(*index, intact),
            has_closed_older_era: member.last_closed() < newest,
            has_unverified_blocks: !member.unverified.is_empty(),
            is_remote: !member.is_local(),
        }
    })
}

fn may_have_lost_writes(index: usize, intact: Mask) -> bool {
    !intact.has(index) && !planted(Bug::AnySource)
}

/// Activates at once after a clean detach. Otherwise chooses a source and reconciles the others
/// with it (R20). `intact` are the `sealed` members that cannot have lost a write.
fn choose_source(cx: &mut impl Context<Attach>, since: Instant, sealed: Mask, intact: Mask) {
    let (own, core) = cx.split();
    let lagging = core.lagging_at_resume();
    if core.config().resumed && intact.without(lagging).is_empty() {
        let reason = "the device is poisoned: every reachable in-sync replica may have lost \
                      writes that the application still relies on";
        return cx.fail(IoError::Io, reason);
    }
    let newest = last_closed_era(core, sealed);
    if sealed.iter().all(|index| is_cleanly_detached(core.member(index), newest)) {
        // A clean stop has flushed all writes of the previous engine.
        core.flushed(core.completed_writes());
        return request_activation(core, sealed);
    }
    if planted(Bug::SkipReconcile) {
        return request_activation(core, sealed);
    }
    let Some(source) = best_source(core, sealed.without(lagging), intact, newest) else { return };
    let best = best_source(core, sealed, intact, newest).unwrap_or(source);
    // Only the local member is certain to have the unreplicated writes that a better source lacks (R28).
    let is_worth_catching_up = lagging.has(best) && core.member(source).is_local();
    if is_worth_catching_up
        && !own.has_tried_catch_up
        && let Some(catch_up) = CatchUp::begin(core, source, best)
    {
        own.has_tried_catch_up = true;
        let until = core.now().after(CATCH_UP_TIMEOUT);
        own.step = Some(Step::CatchingUp { catch_up, since, until });
        return;
    }
    own.step =
        Some(Step::Reconciling { source, until: core.now().after(RECONCILE_TIMEOUT), asked: None });
    for target in sealed.without(Mask::one(source)).iter() {
        // A member that may have lost acknowledged writes is not reconciled while it is in the
        // committed ISR, because a partial copy could make it look intact. It is left out and
        // resynced later.
        if !may_have_lost_writes(target, intact) {
            cx.raise(Event::ReconcileRequested { target, source });
        }
    }
    check_reconciled(cx);
}

pub fn catch_up_answered(cx: &mut impl Context<Attach>, answer: Answer) {
    let (own, core) = cx.split();
    let Some(Step::CatchingUp { catch_up, .. }) = &mut own.step else { return };
    if !core.is_attaching() {
        return;
    }
    match catch_up.answered(core, answer) {
        Progress::Copying => {}
        Progress::Done => end_catch_up(cx, true),
        Progress::Failed => end_catch_up(cx, false),
    }
}

/// Chooses the source again.
fn end_catch_up(cx: &mut impl Context<Attach>, succeeded: bool) {
    let Some(Step::CatchingUp { catch_up, since, .. }) = step(cx) else { return };
    cx.own().step = Some(Step::Sealing { since });
    if succeeded {
        cx.set_caught_up(catch_up.target);
        check_sealed(cx);
    } else {
        // A write may still be in flight there. The seal on a new link waits for it (R3).
        cx.drop_link(catch_up.target);
        cx.forget(catch_up.target);
    }
}

/// Requests activation once reconciliation has finished or timed out.
pub fn check_reconciled(cx: &mut impl Context<Attach>) {
    let Some(Step::Reconciling { source, until, asked }) = step(cx) else { return };
    if !cx.member(source).is_up() {
        return start_over(cx);
    }
    if cx.members().iter().any(|m| m.is_target() && !m.is_ready_to_join()) && cx.now() < until {
        return;
    }
    let isr = Mask::one(source).with(cx.which(|m| m.is_up() && m.is_ready_to_join()));
    let left_out = cx.which(|m| m.spec.in_isr).without(isr);
    // A member that is left out may be the only other intact replica. So first check that the
    // source has not crashed since its seal, because its link would look healthy for a while. A
    // local source needs no check: it would have crashed together with this engine.
    match asked {
        _ if left_out.is_empty() || cx.member(source).is_local() => request_activation(cx, isr),
        Some(at) if cx.member(source).alive_at >= at => request_activation(cx, isr),
        Some(_) => {}
        None => {
            cx.own().step = Some(Step::Reconciling { source, until, asked: Some(cx.now()) });
            cx.ping(source);
        }
    }
}

/// Seals and chooses again after the source was disconnected. Nothing has been acknowledged yet, so
/// that is safe.
fn start_over(cx: &mut impl Context<Attach>) {
    cx.own().step = Some(Step::Sealing { since: cx.now() });
    for index in 0..cx.members().len() {
        let resynced = cx.member(index).is_target();
        cx.reinstate(index);
        if resynced {
            cx.raise(Event::ReconcileCancelled(index));
            // A resync write may still be in flight there. The seal on a new link waits for it
            // (R3).
            cx.drop_link(index);
            cx.forget(index);
        }
    }
}

fn request_activation(core: &mut Core, isr: Mask) {
    core.enter(Phase::Activating);
    let isr = isr.iter().map(|index| core.member(index).as_in_sync()).collect();
    core.emit(Output::Activate { isr });
}

/// Starts serving I/O after Raft has committed the activation.
pub fn activated(bus: &mut impl Bus, view: &IsrView) {
    if !matches!(bus.phase(), Phase::Activating) {
        return;
    }
    bus.enter(Phase::Active);
    bus.raise(Event::Activated);
    bus.adopt(view);
    if bus.which(|m| m.in_sync() && !m.stale).is_empty() {
        return bus.fail(IoError::Io, "all in-sync replicas failed during the attach");
    }
    // The reply to a seal grants no lease, so ping for the first ones.
    for index in bus.which(Member::is_up).iter() {
        bus.ping(index);
    }
    bus.raise(Event::MembersChanged);
}
