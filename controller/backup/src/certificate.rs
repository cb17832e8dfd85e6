//! Gives a mover's Job a certificate that expires with the Job's deadline.
//!
//! The Job names the subject, so any controller can finish what another one has begun.

use crate::api::{Api, Error, Result, owned_by};
use client::credentials::Subject;
use core::time::Duration;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Secret;
use resources::meta::{annotation, created, name};

/// The annotation of a Job with its [`Subject`] in JSON, which is `null` if it needs no cluster.
pub const SUBJECT: &str = "holdfast.dev/certificate";

/// Creates the Secret with the Job's certificate, unless it exists. It is deleted with the Job.
pub async fn provide(api: &Api, job: &Job) -> Result<()> {
    let Some(subject) = subject(job) else { return Ok(()) };
    let secrets = api.own::<Secret>();
    if secrets.is_taken(name(job)).await? {
        return Ok(());
    }
    let ca = ca::Requester::new(api.kubernetes.clone(), &api.namespace);
    let issued = ca.issue(subject, time_left(job, api.now().await?)).await;
    let pem = issued.map_err(|error| Error::Certificate(error.into()))?;
    let mut secret = Secret::default();
    secret.metadata.name = Some(name(job).into());
    secret.metadata.owner_references = owned_by(job);
    secret.string_data = Some([("credentials.pem".into(), pem)].into());
    secrets.create_if_absent(&secret).await?;
    Ok(())
}

fn subject(job: &Job) -> Option<Subject> {
    serde_json::from_str(annotation(job, SUBJECT)?).ok()
}

fn time_left(job: &Job, now: Timestamp) -> Duration {
    let seconds = job.spec.as_ref().and_then(|spec| spec.active_deadline_seconds);
    let deadline = Duration::from_secs(seconds.unwrap_or(0).unsigned_abs());
    let age = Duration::try_from(now.duration_since(created(job))).unwrap_or_default();
    deadline.saturating_sub(age)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::testing::parse;
    use serde_json::json;

    #[test]
    fn certificate_ends_with_the_deadline_of_its_job() {
        let job = parse(json!({
            "metadata": { "creationTimestamp": "2026-01-01T09:00:00Z" },
            "spec": { "activeDeadlineSeconds": 7200 },
        }));
        for (hour, seconds) in [("08", 7200), ("10", 3600), ("12", 0)] {
            let now = format!("2026-01-01T{hour}:00:00Z").parse().unwrap();
            assert_eq!(time_left(&job, now).as_secs(), seconds);
        }
    }
}
