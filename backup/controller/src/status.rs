//! The status of a schedule, which is all that the controllers remember about it.
//!
//! Release 0.3.0 reads and writes it too, during an upgrade and after a rollback. So `revision`,
//! `startTime`, `lastSuccessTime`, `error` and `warning` keep their meaning.

use client::credentials::secret::digest;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The error of a schedule that has nothing to do.
pub const NO_CLAIMS: &str = "spec.selector: no bound Holdfast claim matches";

/// Claims (`namespace/name`) that are taken at one moment, with the ids of their volumes.
pub type Group = BTreeMap<String, String>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    #[default]
    Idle,
    Running,
    /// The spec, the target or a step has an error. The other steps go on.
    Failing,
    Suspended,
}

/// Every field is always written, because a merge patch leaves an absent one as it was.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    pub state: State,
    /// The revision of the schedule and its target, when the last run started.
    pub revision: String,
    /// The last value of the annotation `holdfast.dev/run-now` that was acted on.
    pub run_now: String,
    /// The number of the last run.
    pub run: u64,
    pub start_time: Option<Timestamp>,
    pub next_time: Option<Timestamp>,
    /// The start of the last run that was completed, with all runs before it.
    pub last_success_time: Option<Timestamp>,
    /// All data in the target have been read since this time.
    pub last_verified_time: Option<Timestamp>,
    /// How many groups the last run has found.
    pub groups: Option<usize>,
    /// The steps that are not done, in the order in which they became due.
    pub steps: Vec<Step>,
    /// A summary of `steps` for people.
    pub progress: String,
    pub error: String,
    /// The last sign that earlier backups may be wrong. It stays.
    pub warning: String,
    /// The remaining steps of a run of 0.3.0. An empty group stands for pruning.
    pending: Vec<Group>,
    /// The steps that 0.3.0 was going to repeat.
    failed: Vec<Group>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// Take a snapshot of a group of claims, and for a BackupSchedule upload it.
    #[default]
    Claims,
    Verify,
    Prune,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Step {
    pub work: Work,
    #[serde(skip_serializing_if = "is_default")]
    pub claims: Group,
    /// The run with which it became due, and the start of that run.
    pub run: u64,
    pub due_time: Timestamp,
    /// Names its snapshot and Jobs. It is recorded before either is created, so that all
    /// controllers use the same, and stays for all attempts.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub running: bool,
    /// Whether a Job was started, so that there is work to continue.
    #[serde(skip_serializing_if = "is_default")]
    pub has_begun: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub failures: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub retry_time: Option<Timestamp>,
    /// Since when its calls fail with errors that usually pass.
    #[serde(skip_serializing_if = "is_default")]
    pub blocked_time: Option<Timestamp>,
    /// The error of the last attempt, until another makes progress.
    #[serde(skip_serializing_if = "is_default")]
    pub error: String,
    /// How far its Job was at `progress_time`, or what blocks it.
    #[serde(skip_serializing_if = "is_default")]
    pub progress: String,
    #[serde(skip_serializing_if = "is_default")]
    pub progress_time: Option<Timestamp>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Step {
    /// What messages call it.
    pub fn title(&self) -> &str {
        match self.work {
            Work::Claims => self.claims.keys().next().map_or("", String::as_str),
            Work::Verify => "verifying",
            Work::Prune => "pruning",
        }
    }

    /// Its error, with its title.
    pub fn failure(&self) -> Option<String> {
        (!self.error.is_empty()).then(|| format!("{}: {}", self.title(), self.error))
    }
}

/// The name of a step that starts at `time`. `key` must tell it from all others of that second.
pub fn step_name(time: Timestamp, key: &str) -> String {
    format!("{}-{}", time.strftime("%Y%m%d-%H%M%S"), &digest(key.as_bytes())[..8])
}

impl Status {
    /// Reads the status of an object. What 0.3.0 has left unfinished becomes steps.
    pub fn of(object: &Value) -> Self {
        let mut status = Self::deserialize(&object["status"]).unwrap_or_default();
        if status.error == NO_CLAIMS {
            status.groups = Some(0);
        }
        if !status.pending.is_empty() || !status.failed.is_empty() {
            status.adopt_old_run();
        }
        status
    }

    /// Whether any step is being worked on.
    pub fn is_running(&self) -> bool {
        self.steps.iter().any(|step| step.running)
    }

    fn adopt_old_run(&mut self) {
        self.run += 1;
        let run = self.run;
        let due_time = self.start_time.unwrap_or_default();
        let step_for = |claims: Group| {
            let work = if claims.is_empty() { Work::Prune } else { Work::Claims };
            Step { work, claims, run, due_time, ..Step::default() }
        };
        let mut steps = Vec::from_iter(self.pending.drain(..).map(step_for));
        // The first one may have its snapshot already, under this name.
        if let Some(first) = steps.first_mut() {
            let key = format!("{} {due_time} {}", self.revision, json!(first.claims));
            first.name = step_name(due_time, &key);
        }
        // 0.3.0 has kept the first error only, behind the title of its step.
        let error = self.error.split_once(": ").map_or(self.error.as_str(), |(_, error)| error);
        for (index, claims) in self.failed.drain(..).enumerate() {
            let error = if index == 0 { error.to_owned() } else { String::new() };
            steps.push(Step { failures: 1, error, ..step_for(claims) });
        }
        self.groups = Some(steps.iter().filter(|step| step.work == Work::Claims).count().max(1));
        // A run covers all claims, so it supersedes the steps from before a rollback.
        self.steps = steps;
    }
}
