//! Gives a mover's Job a certificate that expires with the Job's deadline.
//!
//! The Job names the subject, so any controller can finish what another one has begun.

use crate::api::{Api, Error, Result, created, name, owned_by, within};
use client::credentials::Subject;
use core::time::Duration;
use jiff::Timestamp;
use serde_json::{Value, json};

/// The annotation of a Job with its [`Subject`] in JSON, which is `null` if it needs no cluster.
pub const SUBJECT: &str = "holdfast.dev/certificate";

/// Creates the Secret with the Job's certificate, unless it exists. It is deleted with the Job.
pub async fn provide(api: &Api, job: &Value) -> Result<()> {
    let Some(subject) = subject(job) else { return Ok(()) };
    let secrets = within(&api.namespace, "secrets");
    if api.is_taken(&secrets, name(job)).await? {
        return Ok(());
    }
    let ca = ca::Requester::new(api.kubernetes.client(), &api.namespace);
    let issued = ca.issue(subject, time_left(job, api.now().await?)).await;
    let pem = issued.map_err(|error| Error::Certificate(error.into()))?;
    let metadata =
        json!({ "name": name(job), "ownerReferences": owned_by("batch/v1", "Job", job) });
    let secret = json!({ "metadata": metadata, "stringData": { "credentials.pem": pem } });
    api.create(&secrets, &secret).await.map(drop)
}

fn subject(job: &Value) -> Option<Subject> {
    serde_json::from_str(job["metadata"]["annotations"][SUBJECT].as_str()?).ok()
}

fn time_left(job: &Value, now: Timestamp) -> Duration {
    let deadline = Duration::from_secs(job["spec"]["activeDeadlineSeconds"].as_u64().unwrap_or(0));
    let age = Duration::try_from(now.duration_since(created(job))).unwrap_or_default();
    deadline.saturating_sub(age)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn certificate_ends_with_the_deadline_of_its_job() {
        let job = json!({
            "metadata": { "creationTimestamp": "2026-01-01T09:00:00Z" },
            "spec": { "activeDeadlineSeconds": 7200 },
        });
        for (hour, seconds) in [("08", 7200), ("10", 3600), ("12", 0)] {
            let now = format!("2026-01-01T{hour}:00:00Z").parse().unwrap();
            assert_eq!(time_left(&job, now).as_secs(), seconds);
        }
    }
}
