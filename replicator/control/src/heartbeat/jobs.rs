//! Measures this node's jobs for its heartbeats, and on the leader has all jobs judged.

use super::part::Heartbeat;
use client::api::JobReport;
use client::api::job_report::Subject;
use engine::MemberRole;
use futures::future::join_all;
use metadata::Volume;
use policy::jobs::JOB_INTERVAL;
use policy::replace::awaits_scrub;
use runtime::sleep;
use std::sync::Arc;
use types::VolumeId;

/// Runs forever.
pub(super) async fn run(heartbeat: Arc<Heartbeat>) {
    let node = &heartbeat.node;
    loop {
        sleep(crate::clock::until_next(JOB_INTERVAL)).await;
        let state = node.meta.state();
        if node.proposer.leads() {
            heartbeat.reports.heartbeats.look_at_jobs(&state);
        }
        let has_target = |volume: &&Volume| volume.replicas.len() > volume.isr.len();
        let busy = state.attached_to(node.config.node).filter(has_target);
        let mut reports =
            join_all(busy.map(|volume| resyncs(&heartbeat, volume.volume))).await.concat();
        let scrubbed =
            state.attached_to(node.config.node).filter(|volume| awaits_scrub(&state, volume));
        let scrubs = join_all(scrubbed.map(|volume| scrub(&heartbeat, volume.volume))).await;
        reports.extend(scrubs.into_iter().flatten());
        reports.extend(merges(&heartbeat).await);
        heartbeat.reports.jobs.update(&state, reports);
    }
}

async fn resyncs(heartbeat: &Heartbeat, volume: VolumeId) -> Vec<JobReport> {
    let Some(status) = heartbeat.data.engine_status(volume).await else { return Vec::new() };
    let mut reports = Vec::new();
    for member in status.members.into_iter().filter(|member| member.role != MemberRole::InSync) {
        let last_error = match &status.failed {
            Some(reason) => reason.clone(),
            // The resync may never have started.
            None if member.last_error.is_empty() && member.role == MemberRole::OutOfSync => {
                member.disconnect_reason.to_owned()
            }
            None => member.last_error,
        };
        let subject = Some(Subject::ReplicaId(member.replica.to_string()));
        reports.push(JobReport { subject, done: member.progress.compared, last_error });
    }
    reports
}

async fn scrub(heartbeat: &Heartbeat, volume: VolumeId) -> Option<JobReport> {
    let status = heartbeat.data.engine_status(volume).await?;
    Some(JobReport {
        subject: Some(Subject::VolumeId(volume.to_string())),
        done: status.scrub.checked + status.compared.unwrap_or(0),
        last_error: status.failed.unwrap_or_default(),
    })
}

async fn merges(heartbeat: &Heartbeat) -> Vec<JobReport> {
    let mut reports = Vec::new();
    for thread in heartbeat.pools.threads() {
        if let Ok(stats) = thread.pool().await
            && stats.merging
            && !stats.failed
        {
            reports.push(JobReport {
                subject: Some(Subject::PoolId(stats.pool.to_string())),
                done: stats.merged_extents,
                last_error: String::new(),
            });
        }
    }
    reports
}
