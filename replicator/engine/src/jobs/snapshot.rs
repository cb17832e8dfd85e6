//! Taking a snapshot of the volume (R26).
//!
//! ```text
//! wait for a copy ──▶ seal the era ──▶ hold new writes, drain ──▶ every counting member makes it durable ──▶ release, answer
//! that nearly joined   (writes go on)  └──────────────── the pause that the consumer sees ────────────────┘
//! ```
//!
//! The era is sealed first so that little is left to sync within the pause. A member that is lost, or
//! refuses, aborts the snapshot: what others have made of it is not part of any record and is swept away.
//! A resync target that gets new writes already would lack the snapshot, and starts over; one that is still being
//! given older ones goes on, and gets this one after them. One that has been given them lacks only what was written
//! since: it is waited for a little, so that it joins although snapshots are taken all the time.

use crate::api::{Output, SnapshotError, SnapshotTaken};
use crate::core::{
    Answer, Context, Core, Event, Flight, Lacks, Member, Outcome, Purpose, Standing,
};
use core::time::Duration;
use types::{Instant, ReplicaId, SnapshotId, Tag};
use wire::{Request, WireError};

/// How long a copy that is nearly there is waited for.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long the volume may take to become quiet enough to begin.
const READY: Duration = Duration::from_secs(10);
/// How long writes may be held.
const HOLD: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Waiting,
    Sealing,
    Draining,
    Snapshotting,
}

/// A snapshot being taken.
#[derive(Debug)]
struct Taking {
    ticket: u64,
    snapshot: SnapshotId,
    step: Step,
    since: Instant,
    /// Who was asked for it: by name, since the place of one that is removed is given to another one.
    asked: Vec<ReplicaId>,
    /// Whatever is written after it has a later tag (R17).
    before: Tag,
}

/// Takes one snapshot at a time.
#[derive(Default)]
pub struct Snapshotter {
    taking: Option<Taking>,
}

impl Snapshotter {
    pub fn is_busy(&self) -> bool {
        self.taking.is_some()
    }
}

pub fn take(cx: &mut impl Context<Snapshotter>, ticket: u64, snapshot: SnapshotId) {
    let refused = match (cx.is_active(), cx.own().is_busy()) {
        (true, false) => None,
        (true, true) => Some("another snapshot of the volume is being taken"),
        (false, _) => Some("the volume is not active"),
    };
    if let Some(reason) = refused {
        let result = Err(SnapshotError::Aborted(reason.to_owned()));
        return cx.emit(Output::Snapshot { ticket, result });
    }
    let (step, since, asked, before) = (Step::Waiting, cx.now(), Vec::new(), Tag::default());
    cx.own().taking = Some(Taking { ticket, snapshot, step, since, asked, before });
    advance(cx);
}

/// Called after every input: takes the next step as soon as it can be taken.
pub fn advance(cx: &mut impl Context<Snapshotter>) {
    let (own, core) = cx.split();
    let Some(taking) = &mut own.taking else { return };
    if !core.is_active() {
        return abort(cx, "the volume is not active any more");
    }
    let (counting, waited) = (core.which(Member::counts), core.now().since(taking.since));
    match taking.step {
        Step::Waiting if waited >= PATIENCE || !core.members().iter().any(is_nearly_synced) => {
            (taking.step, taking.since) = (Step::Sealing, core.now());
            core.seal_era();
            advance(cx);
        }
        Step::Sealing
            if !core.is_sealing_era()
                && core.proposal().is_none()
                && counting == core.which(Member::in_order) =>
        {
            hold(cx);
        }
        Step::Sealing if waited > READY => {
            abort(cx, "not every in-sync copy could be reached in time");
        }
        Step::Draining | Step::Snapshotting if waited > HOLD => {
            abort(cx, &format!("an in-sync copy did not answer within {} s", HOLD.as_secs()));
        }
        Step::Draining if !is_writing(core) => {
            taking.step = Step::Snapshotting;
            taking.asked = counting.iter().map(|index| core.member(index).spec.replica).collect();
            let request = Request::Snapshot { snapshot: taking.snapshot, size: core.config().size };
            core.ask_all(counting, Purpose::Snapshot { ticket: taking.ticket }, request);
        }
        _ => {}
    }
}

/// Whether a target is about to join, or has been given all snapshots and lacks only what was written since
/// the last of them. While one joins no era is sealed, and what Raft says of it would refuse the snapshot.
fn is_nearly_synced(member: &Member) -> bool {
    matches!(member.standing, Standing::Syncing(Lacks::LatestWrites) | Standing::Joining(_))
}

fn hold(cx: &mut impl Context<Snapshotter>) {
    cx.raise(Event::SnapshotBegins);
    let (own, core) = cx.split();
    let Some(taking) = &mut own.taking else { return };
    core.hold_writes();
    (taking.step, taking.since, taking.before) = (Step::Draining, core.now(), core.previous_tag());
    advance(cx);
}

/// Whether any write is under way anywhere.
fn is_writing(core: &Core) -> bool {
    let counting = core.which(Member::counts);
    // What a target is given of older snapshots is of no concern to this one.
    let aside = |flight: &Flight| {
        matches!(flight.purpose(), Purpose::Job(_)) && flight.waiting().common(counting).is_empty()
    };
    core.flights().any(|(_, f)| f.is_launched() && f.request().is_change() && !aside(f))
}

/// A member was asked to make the snapshot with this ticket durable. One that refuses stays as good a copy as it was.
pub fn answered(cx: &mut impl Context<Snapshotter>, ticket: u64, answer: Answer) {
    let (own, core) = cx.split();
    let asked = |taking: &&Taking| taking.ticket == ticket && taking.step == Step::Snapshotting;
    let Some(taking) = own.taking.as_ref().filter(asked) else { return };
    let replica = core.member(answer.member).spec.replica;
    match answer.outcome {
        Outcome::Lost => abort(cx, "an in-sync copy was lost"),
        Outcome::Refused(WireError::NoSpace) => end(cx, Err(SnapshotError::Full(replica))),
        Outcome::Refused(error) => abort(cx, &format!("replica {replica}: {error}")),
        Outcome::Replied(_) if !answer.last => {}
        Outcome::Replied(_) => {
            let counts = |replica: &ReplicaId| {
                core.members().iter().any(|m| m.spec.replica == *replica && m.counts())
            };
            let taken = SnapshotTaken {
                epoch: core.config().epoch,
                isr_version: core.isr_version(),
                holders: taking.asked.iter().copied().filter(counts).collect(),
                pause: core.now().since(taking.since),
            };
            let event = Event::SnapshotTaken(taking.snapshot, taking.before);
            cx.raise(event);
            end(cx, Ok(taken));
        }
    }
}

/// Ends one that is being taken, if any, without result.
pub fn abort(cx: &mut impl Context<Snapshotter>, reason: &str) {
    end(cx, Err(SnapshotError::Aborted(reason.to_owned())));
}

/// Answers, and lets the held writes and resyncs go.
fn end(cx: &mut impl Context<Snapshotter>, result: Result<SnapshotTaken, SnapshotError>) {
    let Some(Taking { ticket, .. }) = cx.own().taking.take() else { return };
    cx.emit(Output::Snapshot { ticket, result });
    cx.release_writes();
    cx.raise(Event::SnapshotEnded);
}
