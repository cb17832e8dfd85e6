//! The parts of a plan that ask the cluster: whether it would admit the move's objects, and how much
//! a claim holds. Neither leaves anything behind, also if the command is killed.

use super::copier::{self, State, Task};
use super::record::Record;
use super::{claims, pods};
use crate::connection::kubectl::Kubectl;
use crate::provisioning::last_warning;
use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim as Claim, Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use resources::meta;
use serde::Serialize;
use std::time::{Duration, Instant};

/// The time for the measuring pod to pull its image and mount the claim.
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// After this time, Kubernetes ends the Job, and then removes it.
const DEADLINE_SECONDS: i64 = 1800;
const KEEP_SECONDS: i32 = 60;
const QUOTA_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const NOTICE_INTERVAL: Duration = Duration::from_secs(15);

/// What a claim holds.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Contents {
    /// The allocated bytes of a filesystem's files, or the size of a device.
    pub bytes: u64,
    /// Includes directories.
    pub files: u64,
}

/// Tries to create the temporary claim and the copying pod as dry runs. Quotas, Pod Security and the
/// cluster's own policies all take part in that.
///
/// # Errors
/// Why one of them is refused.
pub async fn check_admission(kubectl: &Kubectl, record: &Record, claim: &Claim) -> Result<()> {
    let temporary = claims::temporary(record, claim);
    let pod = copier::pod(record, claim, Task::Copy, None);
    let tried = tokio::try_join!(kubectl.query_dry_run(&temporary), kubectl.query_dry_run(&pod));
    let Err(error) = tried else {
        return check_recreation(kubectl, &claims::in_new_class(record, claims::manifest(claim)))
            .await;
    };
    let error = format!("{error:#}");
    let reason = error.split_once("is forbidden: ").map_or(&*error, |(_, reason)| reason);
    let namespace = &record.status.namespace;
    if reason.contains("violates PodSecurity") {
        bail!(
            "the copy must run as root, though not privileged, and Pod Security forbids that; for the \
             move, run `kubectl label --overwrite namespace {namespace} \
             pod-security.kubernetes.io/enforce=baseline`"
        );
    }
    if reason.contains("quota") {
        bail!("the move needs a second claim and a pod for a while; raise the quota ({reason})");
    }
    bail!("the cluster refuses the temporary claim or the copying pod: {reason}")
}

/// Tries to create the application's `claim` again as a dry run, while its predecessor still exists.
///
/// # Errors
/// If it would be refused after that was deleted.
pub async fn check_recreation(kubectl: &Kubectl, claim: &Claim) -> Result<()> {
    let Err(error) = kubectl.query_dry_run(claim).await else { return Ok(()) };
    let error = format!("{error:#}");
    // The predecessor frees its share of a quota, unless that is for its class only.
    let is_freed =
        error.contains("exceeded quota") && !error.contains(".storageclass.storage.k8s.io/");
    // The name is checked last.
    ensure!(
        is_freed || error.contains("already exists"),
        "the cluster would refuse to create claim {} again; allow that first ({error})",
        meta::full_name(claim)
    );
    Ok(())
}

/// Like [`check_admission`], but first gives a quota the time to notice the objects that were just deleted.
pub async fn await_admission(kubectl: &Kubectl, record: &Record, claim: &Claim) -> Result<()> {
    let begun = Instant::now();
    loop {
        match check_admission(kubectl, record, claim).await {
            Err(_) if begun.elapsed() < QUOTA_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
            checked => return checked,
        }
    }
}

/// Runs a Job that reads `claim` on `node`, or on any node that can mount it.
pub async fn measure(
    kubectl: &Kubectl,
    record: &Record,
    claim: &Claim,
    node: Option<&str>,
) -> Result<Contents> {
    let Pod { metadata, spec, .. } = copier::pod(record, claim, Task::Measure, node);
    let ObjectMeta { labels, annotations, .. } = metadata.clone();
    let labelled = ObjectMeta { labels, annotations, ..Default::default() };
    let spec = JobSpec {
        template: PodTemplateSpec { metadata: Some(labelled), spec },
        backoff_limit: Some(0),
        active_deadline_seconds: Some(DEADLINE_SECONDS),
        ttl_seconds_after_finished: Some(KEEP_SECONDS),
        ..Default::default()
    };
    let job = kubectl.query_create(&Job { metadata, spec: Some(spec), status: None }).await?;
    let printed = await_output(kubectl, record, &job).await;
    kubectl.namespaced::<Job>(meta::namespace(&job)).start_deletion(meta::name(&job))?;
    let printed = printed.context("cannot measure it")?;
    parse(&printed).with_context(|| format!("the measuring pod has printed {printed:?}"))
}

fn parse(line: &str) -> Option<Contents> {
    let (bytes, files) = line.split_once(' ')?;
    Some(Contents { bytes: bytes.parse().ok()?, files: files.parse().ok()? })
}

async fn await_output(kubectl: &Kubectl, record: &Record, job: &Job) -> Result<String> {
    let selector = format!("{}={}", copier::LABEL, record.details.id);
    let begun = Instant::now();
    let mut last_notice = begun;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let pods = kubectl.namespaced::<Pod>(meta::namespace(job)).with_labels(&selector);
        let pod = pods.query_list().await?.into_iter().next();
        let awaited = match pod.as_ref().map(|pod| (pod, State::of(pod))) {
            Some((pod, State::Done)) => return copier::last_line(kubectl, pod).await,
            Some((_, State::Failed(reason) | State::Interrupted(reason))) => bail!(reason),
            _ if last_notice.elapsed() < NOTICE_INTERVAL => continue,
            Some((_, State::Running)) => None,
            Some((pod, _)) => Some(pods::delay(kubectl, pod).await),
            None => Some(last_warning(kubectl, job).await.unwrap_or("it has no pod".into())),
        };
        match awaited {
            Some(awaited) if begun.elapsed() > START_TIMEOUT => bail!(awaited),
            Some(awaited) => eprintln!("{}: {awaited}", record.status.full_name()),
            None => eprintln!("{}: counting the files", record.status.full_name()),
        }
        last_notice = Instant::now();
    }
}
