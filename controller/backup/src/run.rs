//! Advances a schedule: works on its running steps, lets `decide` judge the outcomes, and records the
//! new status.

use crate::api::{Api, Error, Result};
use crate::claims;
use crate::decide::{self, Facts};
use crate::mover::Movers;
use crate::schedule::Schedule;
use crate::step::Worker;
use crate::target;
use jiff::Timestamp;
use resources::meta::name;
use resources::{ScheduleState, ScheduleStatus, TargetState};

/// Returns the new status.
pub async fn advance(
    api: &Api,
    movers: &mut Movers<'_>,
    schedule: &Schedule,
    now: Timestamp,
) -> Result<ScheduleStatus> {
    let before = schedule.status();
    let request = schedule.run_now();
    let status = if schedule.is_suspended() {
        decide::suspend(before.clone(), request)
    } else {
        match next_status(api, movers, schedule, &before, now).await {
            Err(Error::Failed(error)) => decide::reject(before.clone(), error, request),
            status => status?,
        }
    };
    if status != before {
        schedule.set_status(api, status.clone()).await?;
        for (reason, message) in warnings(&before, &status) {
            tracing::warn!(schedule = schedule.name(), reason, "{message}");
            api.emit(schedule.event_target(), reason, message, true).await;
        }
        if let Some(time) = status.last_success_time
            && before.last_success_time != Some(time)
        {
            let message = format!("the run of {time:.0} is complete");
            api.emit(schedule.event_target(), "RunSucceeded", message, false).await;
        }
    }
    Ok(status)
}

async fn next_status(
    api: &Api,
    movers: &mut Movers<'_>,
    schedule: &Schedule,
    status: &ScheduleStatus,
    now: Timestamp,
) -> Result<ScheduleStatus> {
    let target = match schedule.backups() {
        Some(spec) => Some(api.target(&spec.target, None).await?),
        None => None,
    };
    let spec = schedule.spec(target.as_ref())?;
    let mut facts = Facts::default();
    if let Some(target) = &target {
        let target_status = target::status_of(target);
        facts.last_verified_time = target_status.last_verified_time;
        if target_status.state == Some(TargetState::Failing) {
            facts.target_error = Some(format!("target {}: {}", name(target), target_status.error));
        }
    }
    if decide::is_due(&spec, status, now) {
        facts.groups = Some(claims::groups(api, schedule).await?);
    } else if status.groups == Some(0) {
        // A schedule that is applied together with its application must not wait for its next time.
        facts.groups =
            Some(claims::groups(api, schedule).await?).filter(|groups| !groups.is_empty());
    }
    for step in status.steps.iter().filter(|step| step.running) {
        let worker = Worker { api, schedule, revision: &spec.revision, step, now };
        facts.outcomes.insert(step.name.clone(), worker.work(movers, target.as_ref()).await);
    }
    Ok(decide::advance(&spec, status.clone(), facts, now))
}

/// The reasons and messages of the Warning Events for a change of the status.
fn warnings(before: &ScheduleStatus, after: &ScheduleStatus) -> Vec<(&'static str, String)> {
    let mut warnings = Vec::new();
    for step in after.steps.iter().filter(|step| !step.name.is_empty()) {
        let earlier = before.steps.iter().find(|earlier| earlier.name == step.name);
        if earlier.is_some_and(|earlier| earlier.failures < step.failures) {
            warnings.extend(step.failure().map(|failure| ("StepFailed", failure)));
        }
    }
    let is_of_step = after.steps.iter().any(|step| step.failure().as_ref() == Some(&after.error));
    if after.state == Some(ScheduleState::Failing) && after.error != before.error && !is_of_step {
        warnings.push(("CannotRun", after.error.clone()));
    }
    if after.warning != before.warning {
        warnings.push(("BackupsSuspect", after.warning.clone()));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use resources::{Step, Work};

    #[test]
    fn each_failure_gives_one_warning() {
        let pruning = |failures: u32| {
            let mut status = ScheduleStatus::default();
            let mut step = Step { work: Work::Prune, name: "p".into(), ..Step::default() };
            if failures > 0 {
                step = Step { failures, error: "locked".into(), ..step };
                status.state = Some(ScheduleState::Failing);
                status.error = "pruning: locked".into();
            }
            status.steps = vec![step];
            status
        };
        let invalid = decide::reject(pruning(0), "spec.target".into(), "");
        for (before, after, expected) in [
            (pruning(0), pruning(0), &[][..]),
            (pruning(0), pruning(1), &["StepFailed"]),
            (pruning(1), pruning(1), &[]),
            (pruning(1), pruning(2), &["StepFailed"]),
            (pruning(0), invalid.clone(), &["CannotRun"]),
            (invalid.clone(), invalid, &[]),
        ] {
            let reasons = warnings(&before, &after).into_iter().map(|(reason, _)| reason);
            assert_eq!(Vec::from_iter(reasons), expected, "{after:?}");
        }
    }
}
