//! The certificate of the service for changed blocks, and the object that tells backup tools to trust it.
//!
//! The certificate is self-signed, so a rotation of the CA does not concern these tools. The chart cannot
//! create it, because each rendering would have another.

use crate::error::CaError;
use crate::store::{empty_secret, set_text};
use core::time::Duration;
use k8s::{Kubernetes, Objects};
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Patch, PatchParams};
use resources::snapshots::{SnapshotMetadataService, SnapshotMetadataServiceSpec};
use tokio::time::sleep;

const SERVICE: &str = "holdfast-snapshot-metadata";
/// The chart of 0.4.0 has a Secret with the Service's name, which a rollback creates again.
const SECRET: &str = "holdfast-snapshot-metadata-tls";
const DRIVER: &str = "csi.holdfast.dev";
const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub struct SnapshotMetadata {
    secrets: Objects<Secret>,
    services: Objects<SnapshotMetadataService>,
    host: String,
}

impl SnapshotMetadata {
    pub fn new(kubernetes: &Kubernetes, namespace: &str) -> Self {
        let host = format!("{SERVICE}.{namespace}.svc");
        Self { secrets: kubernetes.namespaced(namespace), services: kubernetes.all(), host }
    }

    /// Keeps both objects in place if the service `is_enabled`. Otherwise it returns once the service is no
    /// longer announced.
    pub async fn maintain(&self, is_enabled: bool) {
        loop {
            match if is_enabled { self.publish().await } else { self.withdraw().await } {
                Ok(()) if !is_enabled => return,
                Err(error) if !error.is_conflict() => {
                    tracing::warn!(%error, "cannot maintain the SnapshotMetadataService");
                }
                _ => {}
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn publish(&self) -> Result<(), CaError> {
        let secret = match self.secrets.find(SECRET).await? {
            Some(secret) => secret,
            None => self.secrets.create(&self.new_secret()?).await?,
        };
        let spec = SnapshotMetadataServiceSpec {
            address: format!("{}:443", self.host),
            audience: self.host.clone(),
            ca_cert: secret.data.unwrap_or_default().remove(CERTIFICATE).unwrap_or_default(),
        };
        if self.services.find(DRIVER).await?.is_some_and(|found| found.spec == spec) {
            return Ok(());
        }
        let mut service = SnapshotMetadataService::new(DRIVER, spec);
        service.metadata.labels = empty_secret(SECRET).metadata.labels;
        // Unlike a plain creation, this one names the object, so RBAC can restrict it to Holdfast's.
        let how = PatchParams::apply("holdfast-ca").force();
        Ok(self.services.patch(DRIVER, &how, &Patch::Apply(service)).await?)
    }

    async fn withdraw(&self) -> Result<(), CaError> {
        if let Some(service) = self.services.find(DRIVER).await? {
            self.services.delete(&service).await?;
        }
        Ok(())
    }

    fn new_secret(&self) -> Result<Secret, rcgen::Error> {
        let new = rcgen::generate_simple_self_signed([self.host.clone()])?;
        let mut secret = empty_secret(SECRET);
        set_text(&mut secret, CERTIFICATE, new.cert.pem());
        set_text(&mut secret, KEY, new.signing_key.serialize_pem());
        Ok(secret)
    }
}
