//! What this node tells the leader about its jobs, and the conversions between [`policy::jobs`] and
//! the control API.

use client::api::job_report::Subject as Reported;
use client::api::{JobReport, StalledJob};
use metadata::{State, Volume};
use policy::jobs::{Report, Reports, Stalled, Subject};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use types::ReplicaId;

/// The most characters of a reported name or error that are kept.
const MAX_TEXT: usize = 512;

/// The latest reports of this node.
#[derive(Default)]
pub(crate) struct JobReports {
    current: Mutex<Vec<JobReport>>,
    /// Why the last task on a replica of this node failed.
    task_errors: Mutex<BTreeMap<ReplicaId, String>>,
}

impl JobReports {
    pub(crate) fn current(&self) -> Vec<JobReport> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the reports with those that were `measured`, and those of the failed tasks.
    pub(crate) fn update(&self, state: &State, mut measured: Vec<JobReport>) {
        let mut errors = self.task_errors.lock().unwrap_or_else(PoisonError::into_inner);
        errors.retain(|replica, error| {
            let Some((volume, _)) = state.replica(*replica) else { return false };
            let subject = Some(Reported::VolumeId(volume.volume.to_string()));
            measured.push(JobReport { subject, done: 0, last_error: error.clone() });
            true
        });
        *self.current.lock().unwrap_or_else(PoisonError::into_inner) = measured;
    }

    /// Records why a task on `replica` failed, or with `None` that it succeeded.
    pub(crate) fn record_task(&self, replica: ReplicaId, error: Option<String>) {
        let mut errors = self.task_errors.lock().unwrap_or_else(PoisonError::into_inner);
        match error {
            Some(error) => errors.insert(replica, error),
            None => errors.remove(&replica),
        };
    }
}

/// Converts reports from the network. Those that this release cannot read are skipped.
pub(crate) fn parse(reports: &[JobReport]) -> Reports {
    reports.iter().filter_map(parse_one).collect()
}

fn parse_one(report: &JobReport) -> Option<(Subject, Report)> {
    let subject = match report.subject.as_ref()? {
        Reported::ReplicaId(id) => Subject::Replica(id.parse().ok()?),
        Reported::VolumeId(id) => Subject::Volume(id.parse().ok()?),
        Reported::PoolId(id) => Subject::Pool(id.parse().ok()?),
        Reported::Schedule(name) => Subject::Schedule(one_line(name)),
        Reported::Claim(name) => Subject::Claim(one_line(name)),
    };
    Some((subject, Report { done: report.done, last_error: one_line(&report.last_error) }))
}

fn one_line(text: &str) -> String {
    text.chars().take(MAX_TEXT).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Describes a stalled job; `None` if its subject is gone.
pub(crate) fn describe(state: &State, job: Stalled) -> Option<StalledJob> {
    let mut described = StalledJob {
        kind: job.kind.name().into(),
        stalled_seconds: job.time.as_secs(),
        last_error: job.last_error,
        ..StalledJob::default()
    };
    match job.subject {
        Subject::Replica(id) => {
            let (volume, replica) = state.replica(id)?;
            let pool = state.nodes.get(&replica.node)?.label(replica.pool);
            described.subject = format!("{} on {pool}", label(volume));
            described.volume_id = volume.volume.to_string();
            described.node = replica.node.0;
        }
        Subject::Volume(id) => {
            described.subject = label(state.volumes.get(&id)?).into();
            described.volume_id = id.to_string();
        }
        Subject::Pool(id) => {
            let node = state.owner_of(id)?;
            described.subject = format!("the pool of {}", node.label(id));
            described.node = node.node.0;
        }
        Subject::Schedule(name) | Subject::Claim(name) => described.subject = name,
    }
    Some(described)
}

fn label(volume: &Volume) -> &str {
    if volume.claim.is_empty() { &volume.name } else { &volume.claim }
}
