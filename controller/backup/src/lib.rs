//! Runs the schedules of snapshots and backups, tests and lists the targets, and restores claims.
//!
//! It never sees volume data or a target's key: a Job runs the data mover, with a certificate for that
//! one purpose. All controllers run this loop without electing a leader. Every step is idempotent
//! under a name that they all derive, and a schedule's status advances by compare-and-set.
#![forbid(unsafe_code)]

mod api;
mod certificate;
mod claims;
mod decide;
mod deleted_volumes;
mod fields;
mod full_pools;
mod labels;
mod listing;
mod lookup;
mod marks;
mod mover;
mod populate;
mod restore;
mod run;
mod schedule;
mod sources;
mod step;
mod target;
mod temporary;
#[cfg(test)]
mod testing;
mod timetable;
mod upkeep;
mod watch;

pub use marks::temporary_claims;

use api::{Api, CALL_TIMEOUT, Error, Result};
use client::Client;
use client::api::job_report::Subject;
use client::api::{JobReport, ReportJobsRequest};
use core::time::Duration;
use jiff::Timestamp;
use mover::Movers;
use resources::{BackupTarget, ScheduleState};
use restore::HeldClaims;
use schedule::Schedule;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

/// The least time between two passes.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How often all claims are compared with the schedules.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(120);

/// Runs forever. `namespace` is Holdfast's own, and `here` the name of this node. Unless it is
/// `enabled`, it only removes what schedules have left in the cluster.
pub async fn run(
    kubernetes: k8s::Kubernetes,
    cluster: Client,
    namespace: String,
    here: String,
    enabled: bool,
) {
    let kubernetes = kubernetes.with_timeout(CALL_TIMEOUT);
    let api = Api { kubernetes, cluster, namespace, here };
    let changed = Notify::new();
    let held = HeldClaims::default();
    let work = async {
        if enabled {
            tokio::join!(watch::custom_resources(&api, &changed), serve(&api, &changed, &held));
        } else {
            loop {
                sleep(UPKEEP_INTERVAL).await;
                clean_up(&api, &held, false).await;
            }
        }
    };
    tokio::join!(work, watch::claims(&api, &changed, &held), full_pools::watch(&api));
}

async fn clean_up(api: &Api, held: &HeldClaims, enabled: bool) {
    if let Err(error) = upkeep::run(api, enabled).await {
        log(&error);
    }
    for claim in held.all().unwrap_or_default().keys() {
        if let Err(error) = restore::release_if_cancelled(api, claim, enabled).await {
            log(&error);
        }
    }
}

async fn serve(api: &Api, changed: &Notify, held: &HeldClaims) {
    let mut last_upkeep = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let Ok(now) = api.now().await.inspect_err(log) else { continue };
        // Schedules become due on the minute.
        let next_minute =
            Instant::now() + Duration::from_secs(60 - now.as_second().unsigned_abs() % 60);
        let pass = reconcile(api, now).await.inspect_err(log).unwrap_or_default();
        if pass.ended_a_run || last_upkeep.elapsed() > UPKEEP_INTERVAL {
            last_upkeep = Instant::now();
            clean_up(api, held, true).await;
        }
        if pass.is_idle {
            let _ = timeout_at(next_minute, changed.notified()).await;
        }
    }
}

/// The outcome of looking at every object once.
#[derive(Default)]
struct Pass {
    ended_a_run: bool,
    /// No Job is awaited, and no step has to be repeated.
    is_idle: bool,
}

async fn reconcile(api: &Api, now: Timestamp) -> Result<Pass> {
    let mut movers = Movers::list(api).await?;
    let mut errors = Vec::new();
    let mut failures = Vec::new();
    let mut has_running_steps = false;
    let mut ended_a_run = false;
    for target in api.list::<BackupTarget>().await? {
        if let Err(error) = target::test(api, &mut movers, &target, now).await {
            errors.push(error);
        }
    }
    for schedule in Schedule::list(api).await? {
        let before = schedule.status();
        let result = run::advance(api, &mut movers, &schedule, now).await;
        let status = result.as_ref().unwrap_or(&before);
        let subject = Subject::Schedule(schedule.name().into());
        match &result {
            Err(error) if !error.has_status(409) => failures.push((subject, error.to_string())),
            _ if status.state == Some(ScheduleState::Failing) => {
                failures.push((subject, status.error.clone()));
            }
            _ => {}
        }
        has_running_steps |= status.is_running();
        match result {
            Ok(status) => ended_a_run |= status != before && !status.is_running(),
            Err(error) => errors.push(error),
        }
    }
    errors.extend(populate::advance_all(api, &mut movers, &mut failures).await);
    let mut requests = restore::advance_all(api, &mut movers, &mut failures).await;
    requests.extend(listing::advance_all(api, &mut movers, now).await);
    requests.push(sources::update_all(api).await);
    for request in requests {
        match request {
            Ok(is_unfinished) => has_running_steps |= is_unfinished,
            Err(error) => errors.push(error),
        }
    }
    report(api, failures).await;
    for error in &errors {
        log(error);
    }
    let is_idle = errors.is_empty() && !has_running_steps && !movers.is_any_wanted();
    // After an error, a Job may be wanted without having been asked for.
    if errors.is_empty() {
        movers.delete_unwanted().await?;
    }
    Ok(Pass { ended_a_run, is_idle })
}

/// Tells the cluster which jobs fail and why, for `holdfast status` and the alerts.
async fn report(api: &Api, failures: Vec<(Subject, String)>) {
    let report = |(subject, last_error)| JobReport { subject: Some(subject), done: 0, last_error };
    let request = ReportJobsRequest { jobs: failures.into_iter().map(report).collect() };
    if let Err(error) = api.cluster.with_deadline(POLL_INTERVAL).report_jobs(&request).await {
        tracing::debug!(%error, "cannot report the failing jobs");
    }
}

fn log(error: &Error) {
    // Another controller was faster.
    if !error.has_status(409) {
        tracing::warn!(%error, "a step of a backup or restore failed, and will be repeated");
    }
}
