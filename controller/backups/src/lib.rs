//! Runs the schedules of snapshots and backups, and fills the claims whose source is a backup.
//!
//! It never sees volume data or a target's key: a Job runs the data mover, with a certificate for that
//! one purpose. All controllers run this loop without electing a leader. Every step is idempotent
//! under a name that they all derive, and a schedule's status advances by compare-and-set.
#![forbid(unsafe_code)]

mod api;
mod claims;
mod mover;
mod populate;
mod run;
mod schedule;
mod upkeep;

use api::{Api, Error, HOLDFAST, Result};
use client::Client;
use core::time::Duration;
use mover::Movers;
use schedule::Schedule;
use tokio::time::{Instant, sleep};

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
    let api = Api { kubernetes, cluster, namespace, here };
    let mut last_upkeep = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let advanced = enabled && reconcile(&api).await.inspect_err(log).unwrap_or_default();
        if advanced || last_upkeep.elapsed() > UPKEEP_INTERVAL {
            last_upkeep = Instant::now();
            upkeep::run(&api, enabled).await.unwrap_or_else(|error| log(&error));
        }
    }
}

/// Returns whether a schedule's run has ended.
async fn reconcile(api: &Api) -> Result<bool> {
    let mut movers = Movers::list(api).await?;
    let mut results = Vec::new();
    for schedule in Schedule::list(api).await? {
        results.push(run::advance(api, &mut movers, &schedule).await);
    }
    for source in api.list(&format!("{HOLDFAST}/backupsources"), "").await? {
        results.push(populate::claims_of(api, &mut movers, &source).await.map(|()| false));
    }
    // After an error, a Job may be wanted without having been asked for.
    if results.iter().filter_map(|it| it.as_ref().err()).inspect(|error| log(error)).count() == 0 {
        movers.delete_unwanted().await?;
    }
    Ok(results.iter().any(|it| matches!(it, Ok(true))))
}

fn log(error: &Error) {
    // Another controller was faster.
    if !error.has_status(409) {
        tracing::warn!(%error, "a step of a backup or restore failed, and will be repeated");
    }
}
