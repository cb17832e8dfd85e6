//! Reads from a mover's Job and pod whether it has ended, and why it fails.

use crate::api::Error;
use client::backup::EXIT_MISSED_CHANGES;
use core::time::Duration;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::api::core::v1::{ContainerState, Event, Pod};
use resources::BackupTarget;
use resources::meta::{created, name, namespace};

/// A Job whose pod has not started for this long is reported as failed.
const START_TIMEOUT: Duration = Duration::from_secs(600);

fn conditions(job: &Job) -> &[JobCondition] {
    job.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default()
}

pub fn has_condition(job: &Job, wanted: &str) -> bool {
    conditions(job).iter().any(|condition| condition.type_ == wanted && condition.status == "True")
}

pub fn has_ended(job: &Job) -> bool {
    has_condition(job, "Complete") || has_condition(job, "Failed")
}

pub fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}

/// The state of the pod's only container.
fn container_state(pod: &Pod) -> Option<&ContainerState> {
    pod.status.as_ref()?.container_statuses.as_ref()?.first()?.state.as_ref()
}

pub fn exit_status(pod: &Pod) -> Option<u8> {
    u8::try_from(container_state(pod)?.terminated.as_ref()?.exit_code).ok()
}

/// What the container wrote to its termination log, or else the end of its log if it has failed.
pub fn termination_message(pod: &Pod) -> Option<&str> {
    container_state(pod)?.terminated.as_ref()?.message.as_deref()
}

fn waiting_message(pod: &Pod) -> Option<&str> {
    container_state(pod)?.waiting.as_ref()?.message.as_deref()
}

fn scheduler_message(pod: &Pod) -> Option<&str> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == "PodScheduled")?.message.as_deref()
}

/// The error of a failed Job, from its last pod.
pub fn failure(job: &Job, pod: Option<&Pod>, target: &BackupTarget) -> Error {
    let log = pod.and_then(termination_message).unwrap_or_default();
    let is_late = conditions(job)
        .iter()
        .any(|condition| condition.reason.as_deref() == Some("DeadlineExceeded"));
    let cause = match log.rsplit_once("holdfast: ") {
        Some((_, last)) => last.trim(),
        None if is_late => "the data mover has not finished in time; check that the target answers",
        // Its node may be gone, or another controller has deleted the Job to try again.
        None if pod.and_then(exit_status).is_none() => {
            "the data mover has failed, and its log is gone"
        }
        None => "the data mover was killed",
    };
    // The mover sees only the files of the Secret, and cannot know its name.
    let secret = format!("Secret {}", target.spec.secret_name);
    let cause = cause.replace("the target's Secret", &secret);
    let message = format!("{cause} (Job {})", name(job));
    if pod.and_then(exit_status) == Some(EXIT_MISSED_CHANGES) {
        Error::Suspicious(message)
    } else {
        Error::Failed(message)
    }
}

/// Why a Job with a pending `pod`, or with none, has waited for too long.
///
/// The lack of a pod proves nothing: after an eviction, Kubernetes waits before it creates the next.
pub fn why_not_started(
    job: &Job,
    pod: Option<&Pod>,
    refusals: &[Event],
    now: Timestamp,
) -> Option<String> {
    let waiting_since = pod.map_or(created(job), created);
    if now <= waiting_since + START_TIMEOUT {
        return None;
    }
    let Some(pod) = pod else {
        return refusals.last().map(|event| event.message.clone().unwrap_or_default());
    };
    Some(match scheduler_message(pod).or(waiting_message(pod)) {
        Some(cause) => cause.to_owned(),
        None => format!("see `kubectl describe pod -n {} {}`", namespace(pod), name(pod)),
    })
}
