//! The cluster's certificate authority (CA) on Kubernetes. Its key is in a Secret that only the
//! controllers can read, and nodes request certificates with CertificateSigningRequests.
//!
//! The API server records the requester in each request: the node's service account, and the
//! Kubernetes node that its pod runs on. A Holdfast node ID belongs to the first Kubernetes node
//! that got a certificate for it, so no node can get another node's ID.
//!
//! A missing key is replaced with a new one, so losing the key and rotating it are the same
//! operation.
#![forbid(unsafe_code)]

mod csi_file;
mod scraper;

use core::time::Duration;
use credentials::{CertificateAuthority, Credentials, Request, Subject, TlsIdentity};
use futures::StreamExt;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{ObjectMeta, Patch, PatchParams, PostParams};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::SystemTime;
use thiserror::Error;
use tokio::time::{sleep, timeout};
use types::{ClusterId, NodeId};

/// The `signerName` of the requests that this CA handles.
const SIGNER: &str = "holdfast.dev/node";
/// The only service account that may request certificates.
const ACCOUNT: &str = "holdfast-node";
/// The `extra` key in which the API server records the node of the requesting pod.
const NODE: &str = "authentication.kubernetes.io/node-name";
/// The CA's Secret, followed by its keys. A ConfigMap with the same name publishes the fingerprint.
const SECRET: &str = "holdfast-ca";
const PEM: &str = "ca.pem";
const NUMBERS: &str = "nodes.json";
const CLUSTER: &str = "cluster";
/// Optional key, set by an administrator: the lifetime of issued certificates.
const LIFETIME: &str = "lifetime-seconds";
/// Minimum lifetime in seconds. It spans several of the nodes' renewal checks.
const MIN_LIFETIME_SECONDS: u64 = 60;
/// Interval between checks of the Secret, and the timeout of one check.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// The ConfigMap in which the first node records the cluster ID.
const REGISTRY: &str = "holdfast-registry";
/// Delay before a retry.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// The watch is reopened after this many seconds, which detects a silently dead connection.
const WATCH_TIMEOUT_SECONDS: u32 = 30;
/// Attempts after write conflicts.
const ATTEMPTS: usize = 20;

/// Why the CA cannot be loaded or used.
#[derive(Debug, Error)]
pub enum CaError {
    #[error(transparent)]
    Kubernetes(#[from] kube::Error),
    #[error(transparent)]
    Credentials(#[from] credentials::Error),
    #[error("{0}")]
    Content(String),
}

/// The credentials in this pod that the CA keeps current.
#[derive(Default)]
pub struct Renewed {
    /// Those of this process.
    pub own: Credentials,
    /// Those of the failover controller.
    pub failover: Credentials,
    /// The file from which the CSI controller plugin reads its credentials.
    pub csi_file: Option<PathBuf>,
}

/// Signs the certificate requests of the nodes in `namespace`, and renews the credentials of this
/// pod and of Prometheus. Never returns.
pub async fn run(kubernetes: Client, namespace: String, renewed: Renewed) {
    let signer = Signer { kubernetes, namespace, renewed };
    let renewing = async {
        loop {
            match timeout(CHECK_TIMEOUT, signer.renew()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    tracing::warn!(%error, "cannot load the CA or renew certificates")
                }
                Err(_) => {
                    tracing::warn!("cannot check the CA: the Kubernetes API timed out")
                }
            }
            sleep(if signer.renewed.own.current().is_some() {
                CHECK_INTERVAL
            } else {
                RETRY_BACKOFF
            })
            .await;
        }
    };
    tokio::join!(renewing, answer_all(&signer));
}

/// Issues a key and a certificate (PEM) for a Job. They are not renewed.
///
/// # Errors
/// If there is no CA yet, or it cannot be read.
pub async fn issue(
    kubernetes: Client,
    namespace: String,
    subject: Subject,
) -> Result<String, CaError> {
    let signer = Signer { kubernetes, namespace, renewed: Renewed::default() };
    let Stored { cluster, ca } =
        signer.load().await?.ok_or_else(|| CaError::Content("no node has registered".into()))?;
    Ok(ca.issue(cluster, subject)?)
}

async fn answer_all(signer: &Signer) {
    let requests: Api<CertificateSigningRequest> = Api::all(signer.kubernetes.clone());
    let which = format!("spec.signerName={SIGNER}");
    let config = watcher::Config::default().fields(&which).timeout(WATCH_TIMEOUT_SECONDS);
    let mut events = watcher(requests, config).default_backoff().applied_objects().boxed();
    while let Some(event) = events.next().await {
        let request = match event {
            Ok(request) => request,
            Err(error) => {
                tracing::warn!(%error, "the watch of certificate requests failed");
                continue;
            }
        };
        match signer.answer(&request).await {
            // Another controller was faster.
            Err(CaError::Kubernetes(kube::Error::Api(status))) if status.code == 409 => {}
            Err(error) => {
                tracing::warn!(%error, request = request.name_any(), "cannot process a certificate request");
            }
            Ok(()) => {}
        }
    }
}

struct Signer {
    kubernetes: Client,
    namespace: String,
    renewed: Renewed,
}

/// The CA as currently stored in Kubernetes.
struct Stored {
    cluster: ClusterId,
    ca: CertificateAuthority,
}

impl Signer {
    fn secrets(&self) -> Api<Secret> {
        Api::namespaced(self.kubernetes.clone(), &self.namespace)
    }

    fn maps(&self) -> Api<ConfigMap> {
        Api::namespaced(self.kubernetes.clone(), &self.namespace)
    }

    /// The cluster ID in the registry, if the registry exists.
    async fn registered(&self) -> Result<Option<ClusterId>, CaError> {
        let Some(registry) = self.maps().get_opt(REGISTRY).await? else { return Ok(None) };
        let text = registry.data.unwrap_or_default().remove("registry.json").unwrap_or_default();
        let registry: serde_json::Value = serde_json::from_str(&text)
            .map_err(|error| CaError::Content(format!("ConfigMap {REGISTRY}: {error}")))?;
        let cluster = registry["cluster"].as_str().and_then(|cluster| cluster.parse().ok());
        let cluster = cluster
            .ok_or_else(|| CaError::Content(format!("ConfigMap {REGISTRY} names no cluster")))?;
        Ok(Some(cluster))
    }

    /// Loads the CA, and creates it if necessary. Returns `None` until the first node has
    /// registered.
    async fn load(&self) -> Result<Option<Stored>, CaError> {
        for _ in 0..ATTEMPTS {
            match self.try_load().await {
                // Another controller was faster; use its CA.
                Err(CaError::Kubernetes(kube::Error::Api(status))) if status.code == 409 => {}
                loaded => return loaded,
            }
        }
        Err(CaError::Content(format!("Secret {SECRET} kept being modified concurrently")))
    }

    async fn try_load(&self) -> Result<Option<Stored>, CaError> {
        let found = self.secrets().get_opt(SECRET).await?;
        let own = self.renewed.own.current();
        let cluster = match found.as_ref().and_then(certified_cluster) {
            Some(cluster) => Some(cluster),
            // A lost registry is recreated only when a node's pod starts, and renewals must not
            // wait for that.
            None => {
                let noted = found.as_ref().and_then(noted_cluster);
                self.registered().await?.or(noted).or(own.map(|own| own.cluster))
            }
        };
        let Some(cluster) = cluster else { return Ok(None) };
        let mut secret = found.clone().unwrap_or_else(|| empty_secret(SECRET));
        let data = secret.data.get_or_insert_default();
        data.insert(CLUSTER.into(), ByteString(cluster.to_string().into_bytes()));
        data.entry(NUMBERS.into()).or_insert_with(|| ByteString(b"{}".to_vec()));
        if !data.contains_key(PEM) {
            data.insert(
                PEM.into(),
                ByteString(CertificateAuthority::new(cluster)?.to_pem().into_bytes()),
            );
        }
        // The key is stored before anything is signed with it.
        match found {
            None => drop(self.secrets().create(&PostParams::default(), &secret).await?),
            Some(found) if found == secret => {}
            Some(_) => drop(self.secrets().replace(SECRET, &PostParams::default(), &secret).await?),
        }
        let mut ca = CertificateAuthority::from_pem(&text_of(&secret, PEM)?)?;
        match text_of(&secret, LIFETIME).map(|text| text.trim().parse()) {
            Ok(Ok(seconds @ MIN_LIFETIME_SECONDS..)) => {
                ca = ca.with_lifetime(Duration::from_secs(seconds))
            }
            // A typing error must not stop renewals.
            Ok(_) => tracing::warn!(
                "Secret {SECRET}: {LIFETIME} is ignored; accepted: {MIN_LIFETIME_SECONDS} or more"
            ),
            Err(_) => {}
        }
        Ok(Some(Stored { cluster, ca }))
    }

    /// Renews the certificates of this pod and of Prometheus when they are due, and publishes
    /// the CA's fingerprint.
    async fn renew(&self) -> Result<(), CaError> {
        let Some(Stored { cluster, ca }) = self.load().await? else { return Ok(()) };
        let fingerprint = ca.fingerprint();
        for (credentials, subject) in
            [(&self.renewed.own, Subject::Controller), (&self.renewed.failover, Subject::Failover)]
        {
            let issue = || TlsIdentity::parse(&ca.issue(cluster, subject)?);
            match credentials.current() {
                None => credentials.replace(issue()?),
                Some(own)
                    if (own.cluster, own.ca()) != (cluster, fingerprint)
                        || own.is_due(SystemTime::now()) =>
                {
                    credentials.replace(issue()?.with_previous_ca(&own)?);
                }
                Some(_) => {}
            }
        }
        if let Some(path) = &self.renewed.csi_file {
            csi_file::renew(path, &ca, cluster, SystemTime::now())?;
        }
        let published = self.maps().get(SECRET).await?.data.unwrap_or_default();
        if published.get("fingerprint").is_none_or(|published| published != fingerprint) {
            let patch = Patch::Merge(json!({"data": {"fingerprint": fingerprint}}));
            self.maps().patch(SECRET, &PatchParams::default(), &patch).await?;
            tracing::info!(%cluster, fingerprint, "the cluster has a new CA");
        }
        self.renew_scraper(&ca, cluster).await
    }

    async fn renew_scraper(
        &self,
        ca: &CertificateAuthority,
        cluster: ClusterId,
    ) -> Result<(), CaError> {
        let (secrets, parameters) = (self.secrets(), PostParams::default());
        let found = secrets.get_opt(scraper::SECRET).await?;
        let mut secret = found.unwrap_or_else(|| empty_secret(scraper::SECRET));
        let data = secret.data.get_or_insert_default();
        let Some(renewed) = scraper::renewed(data, ca, cluster, SystemTime::now())? else {
            return Ok(());
        };
        *data = renewed;
        let stored = match secret.resource_version() {
            None => secrets.create(&parameters, &secret).await,
            Some(_) => secrets.replace(scraper::SECRET, &parameters, &secret).await,
        };
        match stored {
            // Another controller was faster.
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
            stored => Ok(stored.map(drop)?),
        }
    }

    /// Approves and signs a request, or denies it with a reason.
    async fn answer(&self, request: &CertificateSigningRequest) -> Result<(), CaError> {
        let status = request.status.clone().unwrap_or_default();
        let decided = |kind: &str| status.conditions.iter().flatten().any(|c| c.type_ == kind);
        if status.certificate.is_some() || decided("Denied") || decided("Failed") {
            return Ok(());
        }
        let Some(Stored { cluster, ca }) = self.load().await? else { return Ok(()) };
        let name = request.name_any();
        // The resourceVersion lets only one controller's patch succeed.
        let of = |object: &CertificateSigningRequest| json!({"resourceVersion": object.resource_version()});
        let requests: Api<CertificateSigningRequest> = Api::all(self.kubernetes.clone());
        let pem = String::from_utf8_lossy(&request.spec.request.0).into_owned();
        let allowed = match self.validate_requester(cluster, request, &pem) {
            Ok((node, number)) => self.owns(&node, cluster, number).await?.map(|()| number),
            Err(reason) => Err(reason),
        };
        let (kind, message) = match &allowed {
            Ok(number) => ("Approved", format!("for node {number}")),
            Err(reason) => ("Denied", reason.clone()),
        };
        let mut request = request.clone();
        if !decided("Approved") {
            let condition =
                json!({"type": kind, "status": "True", "reason": "Holdfast", "message": message});
            let patch = json!({"metadata": of(&request), "status": {"conditions": [condition]}});
            let parameters = PatchParams::default();
            request = requests.patch_approval(&name, &parameters, &Patch::Merge(patch)).await?;
            tracing::info!(request = name, message, "certificate request: {kind}");
        }
        let Ok(number) = allowed else { return Ok(()) };
        let signed = ca.sign(cluster, Subject::Node(number), &pem)?;
        let signed = ByteString(signed.into_bytes());
        let patch =
            Patch::Merge(json!({"metadata": of(&request), "status": {"certificate": signed}}));
        requests.patch_status(&name, &PatchParams::default(), &patch).await?;
        Ok(())
    }

    /// Validates the requester. Returns its Kubernetes node and the node ID that it requests.
    fn validate_requester(
        &self,
        cluster: ClusterId,
        request: &CertificateSigningRequest,
        pem: &str,
    ) -> Result<(String, NodeId), String> {
        let account = format!("system:serviceaccount:{}:{ACCOUNT}", self.namespace);
        let who = request.spec.username.as_deref().unwrap_or_default();
        if who != account {
            return Err(format!("{who} may not request node certificates; accepted: {account}"));
        }
        let node = request.spec.extra.as_ref().and_then(|extra| extra.get(NODE)?.first().cloned());
        let node = node.ok_or(
            "Kubernetes did not record the requesting node; accepted: Kubernetes 1.30 or newer",
        )?;
        match Request::subject(pem) {
            Some((asked, Subject::Node(number))) if asked == cluster => Ok((node, number)),
            _ => Err(format!(
                "the request is not for a node of cluster {cluster}, which Secret {SECRET} names; see docs/recovery.md#kubernetes-was-rebuilt"
            )),
        }
    }

    /// Checks that the ID `number` belongs to `node`. An unused ID is assigned to `node`.
    async fn owns(
        &self,
        node: &str,
        cluster: ClusterId,
        number: NodeId,
    ) -> Result<Result<(), String>, CaError> {
        // A registry that is recreated from the pools may name another cluster than before.
        let id = format!("{cluster}/{number}");
        for _ in 0..ATTEMPTS {
            let mut secret = self.secrets().get(SECRET).await?;
            let numbers = text_of(&secret, NUMBERS)?;
            let mut numbers: BTreeMap<String, String> = serde_json::from_str(&numbers)
                .map_err(|error| CaError::Content(format!("Secret {SECRET}: {error}")))?;
            match numbers.get(&id) {
                Some(owner) if owner == node => return Ok(Ok(())),
                Some(owner) => return Ok(Err(format!("node ID {number} belongs to node {owner}"))),
                None => {}
            }
            numbers.insert(id.clone(), node.to_owned());
            let text = serde_json::Value::from_iter(numbers).to_string();
            let data = secret.data.get_or_insert_default();
            data.insert(NUMBERS.to_owned(), ByteString(text.into_bytes()));
            match self.secrets().replace(SECRET, &PostParams::default(), &secret).await {
                Ok(_) => return Ok(Ok(())),
                // Another controller was faster: read the Secret again.
                Err(kube::Error::Api(status)) if status.code == 409 => {
                    sleep(RETRY_BACKOFF / 10).await
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(CaError::Content(format!("Secret {SECRET} kept being modified concurrently")))
    }
}

fn noted_cluster(secret: &Secret) -> Option<ClusterId> {
    text_of(secret, CLUSTER).ok()?.parse().ok()
}

/// The cluster in the CA's Secret, once one of its nodes has a certificate. From then on the registry,
/// which every node can write, no longer counts. Before, a node that returns with data may replace it.
fn certified_cluster(secret: &Secret) -> Option<ClusterId> {
    let owners = text_of(secret, NUMBERS).ok()?;
    noted_cluster(secret).filter(|cluster| owners.contains(&format!("{cluster}/")))
}

fn empty_secret(name: &str) -> Secret {
    let labels = BTreeMap::from([("app.kubernetes.io/name".into(), "holdfast".into())]);
    let metadata =
        ObjectMeta { name: Some(name.into()), labels: Some(labels), ..ObjectMeta::default() };
    Secret { metadata, ..Secret::default() }
}

fn text_of(secret: &Secret, key: &str) -> Result<String, CaError> {
    let found = secret.data.as_ref().and_then(|data| data.get(key));
    let found = found.and_then(|bytes| String::from_utf8(bytes.0.clone()).ok());
    found.ok_or_else(|| CaError::Content(format!("Secret {SECRET} has no key {key}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_decides_the_cluster_once_a_node_has_a_certificate() {
        let cluster = ClusterId::default();
        let issued = json!({ format!("{cluster}/1"): "n1" });
        for (noted, owners, expected) in [
            (cluster.to_string(), &issued, Some(cluster)),
            (cluster.to_string(), &json!({ "another/1": "n1" }), None),
            (String::new(), &issued, None),
        ] {
            let data = [(CLUSTER, noted), (NUMBERS, owners.to_string())];
            let data = data.map(|(key, text)| (key.to_owned(), ByteString(text.into_bytes())));
            let secret = Secret { data: Some(data.into()), ..Secret::default() };
            assert_eq!(certified_cluster(&secret), expected, "{owners}");
        }
    }
}
