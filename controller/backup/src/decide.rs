//! Decides what a schedule does next. These functions do no I/O and read no clock.
//!
//! A run adds a step for each group of claims, one that verifies the target and one that prunes. Each
//! step then stands alone: the next run does not wait for it, and its failure stops no other.
//!
//! ```text
//! waiting ──▶ running ──▶ done, and removed
//!    ▲           │
//!    └───────────┘ failed: it keeps its snapshot, and is repeated after a backoff
//! ```

#[cfg(test)]
mod tests;

use crate::timetable::Timetable;
use client::credentials::secret::digest;
use core::time::Duration;
use jiff::Timestamp;
use resources::{Group, ScheduleState, ScheduleStatus, Step, Work};
use std::collections::{BTreeMap, BTreeSet};

/// The error of a schedule that has nothing to do.
const NO_CLAIMS: &str = "spec.selector: no bound Holdfast claim matches";

/// How long a step may be blocked. For example, a snapshot is refused while another controller takes it.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(120);
const MIN_BACKOFF: Duration = Duration::from_secs(60);
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// In bytes. An error may quote a tenant's object, and all steps share one status.
const MAX_ERROR: usize = 1024;
/// A recorded time that is further ahead than this comes from a wrong clock.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(300);

/// What a schedule asks for.
#[derive(Clone, Debug)]
pub struct Spec {
    /// Changes with the spec of the schedule or of its target.
    pub revision: String,
    /// The value of the annotation `holdfast.dev/run-now`; empty if there is none.
    pub run_now: String,
    pub timetable: Timetable,
    /// The most groups that are worked on at a time.
    pub concurrency: usize,
    /// The steps that follow those for the claims, in order.
    pub maintenance: Vec<Work>,
}

/// What has become of a running step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Its Job exists. `progress` is `None` if the Job was not asked.
    Running {
        progress: Option<String>,
    },
    /// A call has failed with an error that usually passes.
    Blocked(String),
    Failed(String),
    Done {
        warning: Option<String>,
    },
}

/// What the controller has found out.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// By the names of the running steps.
    pub outcomes: BTreeMap<String, Outcome>,
    /// The groups of the selected claims, if a run [`is_due`], or the last one found none and now there are some.
    pub groups: Option<Vec<Group>>,
    /// Why the target has failed its last test.
    pub target_error: Option<String>,
    pub last_verified_time: Option<Timestamp>,
}

/// Whether `time` was recorded by a clock that was ahead.
pub fn is_misdated(time: Timestamp, now: Timestamp) -> bool {
    time > now + MAX_CLOCK_SKEW
}

/// Whether a wait of at most `longest` that lasts until `end` is over. A wrong clock does not prolong it.
pub fn has_passed(end: Timestamp, longest: Duration, now: Timestamp) -> bool {
    end <= now || is_misdated(end, now + longest)
}

/// The time between a failure and the next attempt.
pub fn backoff(failures: u32) -> Duration {
    let factor = 2u32.saturating_pow(failures.saturating_sub(1));
    MIN_BACKOFF.saturating_mul(factor).min(MAX_BACKOFF)
}

/// Whether a new run starts.
pub fn is_due(spec: &Spec, status: &ScheduleStatus, now: Timestamp) -> bool {
    let Some(start) = status.start_time else { return true };
    let is_requested = !spec.run_now.is_empty() && spec.run_now != status.run_now;
    is_requested
        || spec.revision != status.revision
        || spec.timetable.next(start) <= now
        || is_misdated(start, now)
}

/// The next status of a valid schedule. The caller records it, and then works on its running steps.
pub fn advance(
    spec: &Spec,
    mut status: ScheduleStatus,
    facts: Facts,
    now: Timestamp,
) -> ScheduleStatus {
    for (name, outcome) in facts.outcomes {
        record_outcome(&mut status, &name, outcome, now);
    }
    if let Some(groups) = facts.groups {
        begin_run(spec, &mut status, groups, now);
    }
    start_steps(spec, &mut status, now);

    let error = facts.target_error.or_else(|| status.steps.iter().find_map(Step::failure));
    let state = match &error {
        Some(_) => ScheduleState::Failing,
        None if status.steps.is_empty() => ScheduleState::Idle,
        None => ScheduleState::Running,
    };
    status.state = Some(state);
    status.error = match error {
        Some(error) => error,
        None if status.groups == Some(0) => NO_CLAIMS.into(),
        None => String::new(),
    };
    status.progress = describe_progress(&status);
    status.next_time = status.start_time.map(|start| spec.timetable.next(start));
    status.last_verified_time = facts.last_verified_time;
    status
}

/// The next status of a schedule that cannot run. Its steps continue once `error` is corrected.
pub fn reject(mut status: ScheduleStatus, error: String, run_now: &str) -> ScheduleStatus {
    for step in &mut status.steps {
        pause(step);
    }
    status.error = error;
    stop(status, ScheduleState::Failing, run_now)
}

/// The next status of a suspended schedule.
pub fn suspend(mut status: ScheduleStatus, run_now: &str) -> ScheduleStatus {
    status.steps.clear();
    stop(status, ScheduleState::Suspended, run_now)
}

fn stop(mut status: ScheduleStatus, state: ScheduleState, run_now: &str) -> ScheduleStatus {
    status.state = Some(state);
    // Without a revision, a run starts as soon as it can. That run also serves a request.
    status.revision.clear();
    status.run_now = run_now.into();
    status.next_time = None;
    status.progress.clear();
    status
}

fn record_outcome(status: &mut ScheduleStatus, name: &str, outcome: Outcome, now: Timestamp) {
    let Some(index) = status.steps.iter().position(|step| step.name == name) else { return };
    let step = &mut status.steps[index];
    match outcome {
        Outcome::Running { progress } => record_progress(step, progress, now),
        Outcome::Blocked(error) => {
            let since = *step.blocked_time.get_or_insert(now);
            if has_passed(since + BLOCKED_TIMEOUT, BLOCKED_TIMEOUT, now) {
                fail(step, error, now);
            } else {
                step.progress = error;
            }
        }
        Outcome::Failed(error) => fail(step, error, now),
        Outcome::Done { warning } => {
            let done = status.steps.remove(index);
            if let Some(warning) = warning {
                status.warning = format!("{now:.0}: {warning}");
            }
            if status.steps.is_empty() && status.groups != Some(0) {
                status.last_success_time = status.start_time;
            } else if status.steps.iter().all(|step| step.run > done.run) {
                status.last_success_time = Some(done.due_time);
            }
        }
    }
}

fn begin_run(spec: &Spec, status: &mut ScheduleStatus, groups: Vec<Group>, now: Timestamp) {
    status.revision.clone_from(&spec.revision);
    status.run_now.clone_from(&spec.run_now);
    status.run += 1;
    status.start_time = Some(now);
    status.groups = Some(groups.len());

    let mut due = Vec::new();
    if !groups.is_empty() {
        due.extend(groups.iter().map(|claims| (Work::Claims, claims.clone())));
        due.extend(spec.maintenance.iter().map(|work| (*work, Group::new())));
    }
    let selected = BTreeSet::from_iter(groups.iter().flat_map(Group::values));
    let is_due_again =
        |step: &Step| due.iter().any(|(work, claims)| step.work == *work && step.claims == *claims);
    // Groups change as pods come and go, which is no reason to end a backup.
    let may_finish = |step: &Step| {
        step.work == Work::Claims
            && step.running
            && step.claims.values().all(|volume| selected.contains(volume))
    };
    status.steps.retain(|step| is_due_again(step) || may_finish(step));

    for step in &mut status.steps {
        step.retry_time = None;
        if !step.running && !step.has_begun {
            // It serves this run too, so it must not use a snapshot that a failed attempt has left.
            step.name.clear();
        }
    }
    for (work, claims) in due {
        let serves_this_run = |step: &Step| {
            step.work == work
                && step.claims == claims
                && (work != Work::Claims || step.name.is_empty())
        };
        if !status.steps.iter().any(serves_this_run) {
            let run = status.run;
            status.steps.push(Step { work, claims, run, due_time: now, ..Step::default() });
        }
    }
}

/// Starts the groups that fit, or else one step of maintenance.
fn start_steps(spec: &Spec, status: &mut ScheduleStatus, now: Timestamp) {
    let steps = &status.steps;
    let running = Vec::from_iter(steps.iter().filter(|step| step.running));
    // Pruning and backups exclude each other. A pruning that has failed before must not hold them up.
    if running.iter().any(|step| step.work == Work::Prune && step.failures == 0) {
        return;
    }
    let (groups, maintenance): (Vec<usize>, Vec<usize>) =
        ready_steps(steps, now).into_iter().partition(|index| steps[*index].work == Work::Claims);
    // Maintenance follows the groups. If they are due again by then, it goes first, or it never would.
    let maintenance = maintenance.into_iter().find(|index| {
        let step = &steps[*index];
        let is_overtaken = |group: &usize| steps[*group].run > step.run && step.failures == 0;
        running.is_empty() && groups.iter().all(is_overtaken)
    });
    let busy = running.iter().filter(|step| step.work == Work::Claims).count();
    let chosen = match maintenance {
        Some(index) => vec![index],
        None => groups.into_iter().take(spec.concurrency.saturating_sub(busy)).collect(),
    };
    for index in chosen {
        let step = &mut status.steps[index];
        if step.name.is_empty() {
            let key = format!("{} {} {}", spec.revision, status.run, step.title());
            step.name = step_name(now, &format!("{key} {}", step.run));
        }
        step.running = true;
        step.retry_time = None;
    }
}

/// The indexes of the steps that could start. Those that have failed come last. Namespaces take turns,
/// so that one with many claims does not keep the others waiting.
fn ready_steps(steps: &[Step], now: Timestamp) -> Vec<usize> {
    // A volume's backups are taken in order, because each is compared with the one before.
    let mut earlier = BTreeSet::new();
    let mut ready = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        let is_first = step.claims.values().all(|volume| !earlier.contains(volume));
        let has_waited = step.retry_time.is_none_or(|time| has_passed(time, MAX_BACKOFF, now));
        if !step.running && is_first && has_waited {
            ready.push(index);
        }
        earlier.extend(step.claims.values());
    }
    ready.sort_by_key(|index| steps[*index].failures > 0);
    let mut turns = BTreeMap::<&str, usize>::new();
    for step in steps.iter().filter(|step| step.running) {
        *turns.entry(step.namespace()).or_default() += 1;
    }
    let mut ranked = Vec::new();
    for index in ready {
        let step = &steps[index];
        let turn = turns.entry(step.namespace()).or_default();
        ranked.push((step.failures > 0, *turn, index));
        *turn += 1;
    }
    ranked.sort_unstable();
    ranked.into_iter().map(|(_, _, index)| index).collect()
}

fn describe_progress(status: &ScheduleStatus) -> String {
    if status.steps.is_empty() {
        return String::new();
    }
    let groups = status.steps.iter().filter(|step| step.work == Work::Claims);
    let left = BTreeSet::from_iter(groups.map(|step| &step.claims)).len();
    let all = status.groups.unwrap_or_default().max(left);
    let mut text = format!("{} of {all} groups done", all - left);
    if let Some(step) = status.steps.iter().find(|step| step.running) {
        text += &format!("; {}", step.title());
        if !step.progress.is_empty() {
            text += &format!(": {}", step.progress);
        }
    }
    text
}

fn record_progress(step: &mut Step, progress: Option<String>, now: Timestamp) {
    step.has_begun = true;
    if step.blocked_time.take().is_some() {
        step.progress.clear();
    }
    let Some(progress) = progress else { return };
    step.progress_time = Some(now);
    if progress.is_empty() {
        return;
    }
    // A new attempt alone does not end a failure, or the alert for it would never fire.
    if !step.progress.is_empty() && progress != step.progress {
        step.error.clear();
    }
    step.progress = progress;
}

fn fail(step: &mut Step, mut error: String, now: Timestamp) {
    error.truncate(error.floor_char_boundary(MAX_ERROR));
    pause(step);
    step.failures = step.failures.saturating_add(1);
    step.retry_time = Some(now + backoff(step.failures));
    step.error = error;
}

fn pause(step: &mut Step) {
    step.running = false;
    step.blocked_time = None;
    step.progress.clear();
    step.progress_time = None;
}

/// The name of a step that starts at `time`. `key` must tell it from all others of that second.
fn step_name(time: Timestamp, key: &str) -> String {
    format!("{}-{}", time.strftime("%Y%m%d-%H%M%S"), &digest(key.as_bytes())[..8])
}
