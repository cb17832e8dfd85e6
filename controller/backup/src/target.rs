//! Tests each BackupTarget with `holdfast backup probe`, and keeps its status.

use crate::api::{Api, Result, about};
use crate::decide::{backoff, has_passed};
use crate::mover::{self, Movers, Task};
use core::time::Duration;
use health::restores::RUN_NOW_ANNOTATION;
use jiff::Timestamp;
use manifest::report::Probe;
use resources::meta::annotation;
use resources::{BackupTarget, TargetState, TargetStatus};

/// How often a target that works is tested.
const PROBE_INTERVAL: Duration = Duration::from_secs(6 * 3600);
const NO_REPOSITORY: &str = "it has had a repository, but has none now; check that it is mounted, \
    or recreate the BackupTarget to start a new one";

/// The status of `target`, without what was found about an earlier spec.
pub fn status_of(target: &BackupTarget) -> TargetStatus {
    let stored = target.status.clone().unwrap_or_default();
    let generation = target.metadata.generation.unwrap_or_default();
    if stored.observed_generation == generation && stored.state.is_some() {
        return stored;
    }
    TargetStatus {
        state: Some(TargetState::Testing),
        observed_generation: generation,
        initialized_generation: stored.initialized_generation,
        listing: stored.listing,
        ..TargetStatus::default()
    }
}

fn expects_repository(status: &TargetStatus) -> bool {
    status.initialized_generation == status.observed_generation
}

fn is_probe_due(status: &TargetStatus, request: &str, now: Timestamp) -> bool {
    let is_requested = !request.is_empty() && request != status.run_now;
    is_requested || status.next_probe_time.is_none_or(|time| has_passed(time, PROBE_INTERVAL, now))
}

/// How a probe has ended.
enum Ended {
    Found(Probe),
    /// It has passed, but its log is gone.
    Passed,
    Failed(String),
}

fn after_probe(
    mut status: TargetStatus,
    ended: Ended,
    request: &str,
    now: Timestamp,
) -> TargetStatus {
    status.run_now = request.into();
    status.last_probe_time = Some(now);
    match ended {
        Ended::Failed(error) => return failed(status, error, now),
        Ended::Found(found) if !found.has_repository && expects_repository(&status) => {
            return failed(status, NO_REPOSITORY.into(), now);
        }
        Ended::Found(found) => {
            if found.has_repository {
                status.initialized_generation = status.observed_generation;
            }
            status.append_only = Some(found.append_only);
        }
        Ended::Passed => status.append_only = None,
    }
    TargetStatus {
        state: Some(TargetState::Ready),
        error: String::new(),
        failures: 0,
        next_probe_time: Some(now + PROBE_INTERVAL),
        ..status
    }
}

fn failed(status: TargetStatus, error: String, now: Timestamp) -> TargetStatus {
    let failures = status.failures.saturating_add(1);
    let next_probe_time = Some(now + backoff(failures));
    TargetStatus { state: Some(TargetState::Failing), error, failures, next_probe_time, ..status }
}

/// Whether the target is known to have had a repository.
pub fn is_initialized(target: &BackupTarget) -> bool {
    expects_repository(&status_of(target))
}

/// Starts a test if one is due, and records its result.
pub async fn test(
    api: &Api,
    movers: &mut Movers<'_>,
    target: &BackupTarget,
    now: Timestamp,
) -> Result<()> {
    let before = status_of(target);
    let request = annotation(target, RUN_NOW_ANNOTATION).unwrap_or_default();
    if !is_probe_due(&before, request, now) {
        return Ok(());
    }
    // A test from before the first backup is repeated: it would seem to show that the repository is gone.
    let key = format!("{:?} {request} {}", before.next_probe_time, expects_repository(&before));
    let ended = match probe(movers, &Task::new("probe", &key, target).briefly()).await {
        Ok(None) => return record(api, target, &before).await,
        Ok(Some(ended)) => ended,
        Err(error) if error.is_lasting() => Ended::Failed(error.to_string()),
        Err(error) => return Err(error),
    };
    let status = after_probe(before.clone(), ended, request, now);
    record(api, target, &status).await?;
    let subject = about("BackupTarget", target);
    if status.state == Some(TargetState::Failing) {
        api.emit(subject, "TestFailed", status.error, true).await;
    } else if before.state != Some(TargetState::Ready) {
        api.emit(subject, "TestPassed", "the target works".into(), false).await;
    }
    Ok(())
}

/// `None` while the probe runs.
async fn probe(movers: &mut Movers<'_>, task: &Task<'_>) -> Result<Option<Ended>> {
    match movers.state(task).await? {
        mover::State::Absent => movers.start(task, vec!["probe".into()]).await.map(|()| None),
        mover::State::Running => Ok(None),
        mover::State::Succeeded => {
            Ok(Some(movers.output(task).await.map_or(Ended::Passed, Ended::Found)))
        }
    }
}

/// Records that a backup has succeeded. A target that has failed its last test is tested again.
pub async fn record_backup(api: &Api, target: &BackupTarget, now: Timestamp) -> Result<()> {
    let mut status = status_of(target);
    status.initialized_generation = status.observed_generation;
    if status.state == Some(TargetState::Failing) {
        status.next_probe_time = status.next_probe_time.min(Some(now));
    }
    record(api, target, &status).await
}

/// `time` is that since which all data have been read, if they have.
pub async fn record_verification(
    api: &Api,
    target: &BackupTarget,
    time: Option<Timestamp>,
) -> Result<()> {
    record(api, target, &TargetStatus { last_verified_time: time, ..status_of(target) }).await
}

async fn record(api: &Api, target: &BackupTarget, status: &TargetStatus) -> Result<()> {
    if target.status.as_ref() == Some(status) {
        return Ok(());
    }
    api.set_status(target, status.clone()).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse;
    use serde_json::{Value, json};

    const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

    fn status(generation: i64, status: Value) -> TargetStatus {
        let mut target = BackupTarget { status: parse(status), ..BackupTarget::default() };
        target.metadata.generation = Some(generation);
        status_of(&target)
    }

    #[test]
    fn empty_target_works_unless_it_has_had_a_repository() {
        // The spec has generation 2.
        for (initialized_generation, has_repository, state, is_initialized) in [
            (1, false, Some(TargetState::Ready), false),
            (1, true, Some(TargetState::Ready), true),
            (2, true, Some(TargetState::Ready), true),
            (2, false, Some(TargetState::Failing), true),
        ] {
            let before = status(2, json!({ "initializedGeneration": initialized_generation }));
            let found = Probe { has_repository, append_only: false, versioned: false };
            let after = after_probe(before, Ended::Found(found), "", NOW);
            assert_eq!(after.state, state, "{after:?}");
            assert_eq!(expects_repository(&after), is_initialized, "{after:?}");
        }
    }

    #[test]
    fn test_is_due_after_a_change_a_failure_a_request_or_some_hours() {
        let new = status(1, Value::Null);
        let ready = after_probe(new.clone(), Ended::Passed, "old", NOW);
        let failing = after_probe(new.clone(), Ended::Failed("denied".into()), "old", NOW);
        let changed = status(2, json!(ready));
        for (status, request, minutes, expected) in [
            (&new, "", 0, true),
            (&changed, "old", 0, true),
            (&ready, "old", 359, false),
            (&ready, "old", 360, true),
            (&ready, "new", 0, true),
            (&ready, "old", -10_000, true),
            (&failing, "old", 0, false),
            (&failing, "old", 1, true),
        ] {
            let now = NOW + jiff::SignedDuration::from_mins(minutes);
            assert_eq!(is_probe_due(status, request, now), expected, "{status:?} at {now}");
        }
    }
}
