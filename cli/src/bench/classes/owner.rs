//! The Job that owns all objects of a run (docs/internals/decisions/switching.md).
//!
//! The command keeps extending the Job's deadline. If the command is killed or loses its connection, the
//! Job fails, and Kubernetes deletes it with its claims and pods.

use super::manifests::{Manifests, RUN_LABEL};
use crate::connection::api::ApiType as _;
use crate::connection::kubectl::{Forbidden, Kubectl};
use anyhow::{Context as _, Result, bail};
use health::kubernetes::{claim_ref, reclaim_policy};
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use resources::meta;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the objects outlive the last extension of the deadline.
pub const LEASE: Duration = Duration::from_secs(60);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const DELETION_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct Owner<'a> {
    kubectl: &'a Kubectl,
    namespace: &'a str,
    name: &'a str,
    /// Not later than the Job's start, from which Kubernetes counts the deadline.
    started: Instant,
}

impl<'a> Owner<'a> {
    /// Creates nothing yet.
    pub fn new(kubectl: &'a Kubectl, namespace: &'a str, name: &'a str) -> Self {
        Self { kubectl, namespace, name, started: Instant::now() }
    }

    pub async fn create(&self, manifests: &Manifests<'_>) -> Result<OwnerReference> {
        let job = self.kubectl.query_create(&manifests.job(self.next_deadline())).await?;
        Ok(OwnerReference {
            api_version: "batch/v1".into(),
            kind: "Job".into(),
            name: self.name.into(),
            uid: meta::uid(&job).into(),
            ..Default::default()
        })
    }

    fn next_deadline(&self) -> i64 {
        (self.started.elapsed() + LEASE).as_secs() as i64
    }

    /// Extends the deadline for as long as it is polled. Returns only if the deadline has passed.
    pub async fn keep_alive(&self) -> anyhow::Error {
        let mut renewed = self.started;
        loop {
            sleep(RENEWAL_INTERVAL).await;
            let attempt = Instant::now();
            match self.renew().await {
                Ok(()) => renewed = attempt,
                Err(error) if renewed.elapsed() > LEASE => {
                    return error.context("the run has expired, because its Job could not be extended; run the command again");
                }
                Err(error) => tracing::debug!("cannot extend the Job; retrying: {error:#}"),
            }
        }
    }

    async fn renew(&self) -> Result<()> {
        let spec =
            JobSpec { active_deadline_seconds: Some(self.next_deadline()), ..Default::default() };
        let changes = serde_json::to_value(Job { spec: Some(spec), ..Default::default() })?;
        self.on_job(&["patch", "--type=merge", "-p", &changes.to_string()]).await
    }

    async fn on_job(&self, command: &[&str]) -> Result<()> {
        let resource = Job::resource();
        let arguments = [command, &["-n", self.namespace, &resource, self.name]].concat();
        self.kubectl.query(&arguments, REQUEST_TIMEOUT).await.map(drop)
    }

    /// Deletes the Job, and waits until its pods, claims and volumes are gone. Names the volumes that
    /// stay behind.
    pub async fn delete(&self) -> Result<()> {
        let deleted = self.on_job(&["delete", "--ignore-not-found", "--wait=false"]).await;
        deleted
            .context("cannot delete the claims and pods; Kubernetes does that within a minute")?;
        let deadline = Instant::now() + DELETION_TIMEOUT;
        loop {
            let mut remaining = self.pods_and_claims().await?;
            let mut retained = Vec::new();
            for volume in self.volumes().await? {
                let name = format!("PersistentVolume {}", meta::name(&volume));
                if will_be_deleted(&volume) { remaining.push(name) } else { retained.push(name) }
            }
            if remaining.is_empty() {
                for volume in retained {
                    eprintln!(
                        "{volume} stays behind. Delete it and its storage, or remove its claimRef to use it again."
                    );
                }
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!(
                    "Kubernetes is still deleting {} after {DELETION_TIMEOUT:?}; `kubectl describe` says why",
                    remaining.join(", ")
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn pods_and_claims(&self) -> Result<Vec<String>> {
        let kinds = format!("{},{}", Pod::resource(), PersistentVolumeClaim::resource());
        let selector = format!("--selector={RUN_LABEL}={}", self.name);
        let get = ["get", "-o", "name", "-n", self.namespace, &kinds, &selector];
        Ok(self.kubectl.query(&get, REQUEST_TIMEOUT).await?.lines().map(str::to_owned).collect())
    }

    /// The volumes of the run's claims, as far as the user may see them.
    async fn volumes(&self) -> Result<Vec<PersistentVolume>> {
        let mut volumes = match self.kubectl.all().query_list().await {
            Err(error) if error.is::<Forbidden>() => Vec::new(),
            listed => listed?,
        };
        volumes.retain(|volume| {
            claim_ref(volume).is_some_and(|claim| {
                claim.namespace.as_deref() == Some(self.namespace)
                    && claim.name.as_ref().is_some_and(|name| name.starts_with(self.name))
            })
        });
        Ok(volumes)
    }
}

/// A volume without a provisioner fails instead of being deleted.
fn will_be_deleted(volume: &PersistentVolume) -> bool {
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    reclaim_policy(volume) == "Delete" && phase != Some("Failed")
}
