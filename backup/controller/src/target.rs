//! Tests each BackupTarget with `holdfast backup probe`, and keeps its status.

use crate::api::{Api, HOLDFAST, Result};
use crate::decide::{backoff, has_passed};
use crate::mover::{self, Movers, Task};
use crate::schedule::run_now;
use core::time::Duration;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// How often a target that works is tested.
const PROBE_INTERVAL: Duration = Duration::from_secs(6 * 3600);
const NO_REPOSITORY: &str = "it has had a repository, but has none now; check that it is mounted, \
    or recreate the BackupTarget to start a new one";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// It is new or has changed, and its first test has not ended.
    #[default]
    Testing,
    Ready,
    Failing,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    pub state: State,
    pub error: String,
    /// The generation of the spec that the other fields are about.
    observed_generation: i64,
    /// The last generation that had a repository. Once it has had one, an empty target is an
    /// accident. Release 0.3.0 has only this field.
    initialized_generation: i64,
    /// The last value of the annotation `holdfast.dev/run-now` that was acted on.
    run_now: String,
    last_probe_time: Option<Timestamp>,
    next_probe_time: Option<Timestamp>,
    /// How many tests in a row have failed.
    failures: u32,
    append_only: Option<bool>,
    /// All its data have been read since this time.
    pub last_verified_time: Option<Timestamp>,
}

impl Status {
    /// Leaves out what was found about an earlier spec.
    pub fn of(target: &Value) -> Self {
        let status = Self::deserialize(&target["status"]).unwrap_or_default();
        let generation = target["metadata"]["generation"].as_i64().unwrap_or_default();
        if status.observed_generation == generation {
            return status;
        }
        let initialized_generation = status.initialized_generation;
        Self { observed_generation: generation, initialized_generation, ..Self::default() }
    }

    fn is_initialized(&self) -> bool {
        self.initialized_generation == self.observed_generation
    }

    fn is_probe_due(&self, request: &str, now: Timestamp) -> bool {
        let is_requested = !request.is_empty() && request != self.run_now;
        is_requested
            || self.next_probe_time.is_none_or(|time| has_passed(time, PROBE_INTERVAL, now))
    }

    /// `result` is what the probe has printed, or its error.
    fn after_probe(
        mut self,
        result: core::result::Result<Value, String>,
        request: &str,
        now: Timestamp,
    ) -> Self {
        self.run_now = request.into();
        self.last_probe_time = Some(now);
        match result {
            Err(error) => self.failed(error, now),
            Ok(found) if found["has_repository"] == false && self.is_initialized() => {
                self.failed(NO_REPOSITORY.into(), now)
            }
            Ok(found) => {
                if found["has_repository"] == true {
                    self.initialized_generation = self.observed_generation;
                }
                Self {
                    state: State::Ready,
                    error: String::new(),
                    failures: 0,
                    next_probe_time: Some(now + PROBE_INTERVAL),
                    append_only: found["append_only"].as_bool(),
                    ..self
                }
            }
        }
    }

    fn failed(self, error: String, now: Timestamp) -> Self {
        let failures = self.failures.saturating_add(1);
        let next_probe_time = Some(now + backoff(failures));
        Self { state: State::Failing, error, failures, next_probe_time, ..self }
    }
}

/// Whether the target is known to have had a repository.
pub fn is_initialized(target: &Value) -> bool {
    Status::of(target).is_initialized()
}

/// Starts a test if one is due, and records its result.
pub async fn test(
    api: &Api,
    movers: &mut Movers<'_>,
    target: &Value,
    now: Timestamp,
) -> Result<()> {
    let before = Status::of(target);
    let request = run_now(target);
    if !before.is_probe_due(request, now) {
        return Ok(());
    }
    // A test from before the first backup is repeated: it would seem to show that the repository is gone.
    let key = format!("{:?} {request} {}", before.next_probe_time, before.is_initialized());
    let result = match probe(movers, &Task::new("probe", &key, target).briefly()).await {
        Ok(None) => return record(api, target, &before).await,
        Ok(Some(found)) => Ok(found),
        Err(error) if error.is_lasting() => Err(error.to_string()),
        Err(error) => return Err(error),
    };
    let status = before.clone().after_probe(result, request, now);
    record(api, target, &status).await?;
    if status.state == State::Failing {
        api.emit("BackupTarget", target, "TestFailed", status.error, true).await;
    } else if before.state != State::Ready {
        api.emit("BackupTarget", target, "TestPassed", "the target works".into(), false).await;
    }
    Ok(())
}

/// What the probe has printed, or `None` while it runs.
async fn probe(movers: &mut Movers<'_>, task: &Task<'_>) -> Result<Option<Value>> {
    match movers.state(task).await? {
        mover::State::Absent => movers.start(task, vec!["probe".into()]).await.map(|()| None),
        mover::State::Running => Ok(None),
        // The test has passed even if its log is gone.
        mover::State::Succeeded => Ok(Some(movers.output(task).await.unwrap_or_default())),
    }
}

/// Records that a backup has succeeded. A target that has failed its last test is tested again.
pub async fn record_backup(api: &Api, target: &Value, now: Timestamp) -> Result<()> {
    let mut status = Status::of(target);
    status.initialized_generation = status.observed_generation;
    if status.state == State::Failing {
        status.next_probe_time = status.next_probe_time.min(Some(now));
    }
    record(api, target, &status).await
}

/// `time` is that since which all data have been read, if they have.
pub async fn record_verification(api: &Api, target: &Value, time: Option<Timestamp>) -> Result<()> {
    record(api, target, &Status { last_verified_time: time, ..Status::of(target) }).await
}

async fn record(api: &Api, target: &Value, status: &Status) -> Result<()> {
    if Status::deserialize(&target["status"]).is_ok_and(|recorded| recorded == *status) {
        return Ok(());
    }
    api.patch(&format!("{HOLDFAST}/backuptargets"), target, json!({ "status": status })).await
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

    fn status(generation: i64, status: Value) -> Status {
        Status::of(&json!({ "metadata": { "generation": generation }, "status": status }))
    }

    #[test]
    fn empty_target_works_unless_it_has_had_a_repository() {
        // The status is that of 0.3.0, and the spec has generation 2.
        for (initialized_generation, has_repository, state, is_initialized) in [
            (1, false, State::Ready, false),
            (1, true, State::Ready, true),
            (2, true, State::Ready, true),
            (2, false, State::Failing, true),
        ] {
            let before = status(2, json!({ "initializedGeneration": initialized_generation }));
            let found = json!({ "has_repository": has_repository });
            let after = before.after_probe(Ok(found), "", NOW);
            assert_eq!(after.state, state, "{after:?}");
            assert_eq!(after.is_initialized(), is_initialized, "{after:?}");
        }
    }

    #[test]
    fn test_is_due_after_a_change_a_failure_a_request_or_some_hours() {
        let new = status(1, Value::Null);
        let ready = new.clone().after_probe(Ok(Value::Null), "old", NOW);
        let failing = new.clone().after_probe(Err("denied".into()), "old", NOW);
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
            assert_eq!(status.is_probe_due(request, now), expected, "{status:?} at {now}");
        }
    }
}
