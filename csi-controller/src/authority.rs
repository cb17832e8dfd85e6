//! The cluster's certificate authority on Kubernetes: its key is in a Secret that only the controllers may read, and nodes ask
//! for certificates with the objects that Kubernetes has for that.
//!
//! The API server writes into each request who has made it: a node's service account, and the node that its pod runs on. A
//! number belongs to the node that first had a certificate for it; so no node gets another one's.
//!
//! Whenever the key is not there a new one is made: losing it and changing it are the same thing.

use crate::scraper;
use core::time::Duration;
use credentials::{Authority, Credentials, Holder, Present, Request};
use futures::StreamExt;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{ObjectMeta, Patch, PatchParams, PostParams};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::SystemTime;
use thiserror::Error;
use tokio::time::{sleep, timeout};
use types::{ClusterId, NodeId};

/// Whose requests are answered.
const SIGNER: &str = "holdfast.dev/node";
/// Who may ask.
const ACCOUNT: &str = "holdfast-node";
/// What Kubernetes says of a request: the node that the asking pod runs on.
const NODE: &str = "authentication.kubernetes.io/node-name";
/// The Secret, and its keys. A ConfigMap of the same name tells nodes the fingerprint.
const SECRET: &str = "holdfast-authority";
const PEM: &str = "authority.pem";
const NUMBERS: &str = "nodes.json";
const CLUSTER: &str = "cluster";
/// There until a controller has seen that all nodes have certificates.
const TAKEOVER: &str = "takeover";
/// How long certificates are valid, if a person has put it there.
const LIFETIME: &str = "lifetime-seconds";
/// The least that it counts for: several of the nodes' looks.
const SHORTEST: u64 = 60;
/// Between two looks at the Secret, and how long one may take.
const LOOK: Duration = Duration::from_secs(3);
const PATIENCE: Duration = Duration::from_secs(20);
/// Where the first node has entered the cluster.
const REGISTRY: &str = "holdfast-registry";
/// Before the next attempt.
const PAUSE: Duration = Duration::from_millis(500);
/// A watch is made anew this often, in seconds: a connection that died in silence is noticed then.
const WATCH: u32 = 30;
/// How often a lost race is repeated.
const ATTEMPTS: usize = 20;

/// Why something was not done.
#[derive(Debug, Error)]
enum AuthorityError {
    #[error(transparent)]
    Kubernetes(#[from] kube::Error),
    #[error(transparent)]
    Credentials(#[from] credentials::Error),
    #[error("{0}")]
    Content(String),
}

/// Answers the nodes of `namespace`, and keeps fresh the credentials of the CSI controller (`own`), of the `failover` controller
/// and of Prometheus; for ever.
pub async fn run(kubernetes: Client, namespace: String, own: Credentials, failover: Credentials) {
    let signer = Signer { kubernetes, namespace, own, failover };
    let tending = async {
        loop {
            match timeout(PATIENCE, signer.tend()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    tracing::warn!(%error, "the certificate authority is not at hand")
                }
                Err(_) => {
                    tracing::warn!("Kubernetes does not answer for the certificate authority")
                }
            }
            sleep(if signer.own.now().is_some() { LOOK } else { PAUSE }).await;
        }
    };
    tokio::join!(tending, answer_all(&signer));
}

async fn answer_all(signer: &Signer) {
    let requests: Api<CertificateSigningRequest> = Api::all(signer.kubernetes.clone());
    let which = format!("spec.signerName={SIGNER}");
    let config = watcher::Config::default().fields(&which).timeout(WATCH);
    let mut events = watcher(requests, config).default_backoff().applied_objects().boxed();
    while let Some(event) = events.next().await {
        let request = match event {
            Ok(request) => request,
            Err(error) => {
                tracing::warn!(%error, "watch of certificate requests broke");
                continue;
            }
        };
        match signer.answer(&request).await {
            // Another controller was faster.
            Err(AuthorityError::Kubernetes(kube::Error::Api(status))) if status.code == 409 => {}
            Err(error) => {
                tracing::warn!(%error, request = request.name_any(), "a request is not answered");
            }
            Ok(()) => {}
        }
    }
}

struct Signer {
    kubernetes: Client,
    namespace: String,
    own: Credentials,
    failover: Credentials,
}

/// What Kubernetes has at the moment.
struct Stored {
    cluster: ClusterId,
    authority: Authority,
    secret: Secret,
}

impl Signer {
    fn secrets(&self) -> Api<Secret> {
        Api::namespaced(self.kubernetes.clone(), &self.namespace)
    }

    fn maps(&self) -> Api<ConfigMap> {
        Api::namespaced(self.kubernetes.clone(), &self.namespace)
    }

    /// The cluster that the registry names, if there is one.
    async fn registered(&self) -> Result<Option<ClusterId>, AuthorityError> {
        let Some(registry) = self.maps().get_opt(REGISTRY).await? else { return Ok(None) };
        let text = registry.data.unwrap_or_default().remove("registry.json").unwrap_or_default();
        let registry: serde_json::Value = serde_json::from_str(&text)
            .map_err(|error| AuthorityError::Content(format!("ConfigMap {REGISTRY}: {error}")))?;
        let cluster = registry["cluster"].as_str().and_then(|cluster| cluster.parse().ok());
        let cluster = cluster.ok_or_else(|| {
            AuthorityError::Content(format!("ConfigMap {REGISTRY} names no cluster"))
        })?;
        Ok(Some(cluster))
    }

    /// The cluster and its authority, which is made if there is none; nothing before the first node has entered.
    async fn load(&self) -> Result<Option<Stored>, AuthorityError> {
        for _ in 0..ATTEMPTS {
            match self.try_load().await {
                // Another controller was faster, and its authority is the cluster's.
                Err(AuthorityError::Kubernetes(kube::Error::Api(status))) if status.code == 409 => {
                }
                loaded => return loaded,
            }
        }
        Err(AuthorityError::Content(format!("Secret {SECRET} changed all the time")))
    }

    async fn try_load(&self) -> Result<Option<Stored>, AuthorityError> {
        let found = self.secrets().get_opt(SECRET).await?;
        let own = self.own.now();
        // A lost registry is made again only when a node's pod starts: renewals do not wait for that.
        let noted = found.as_ref().and_then(|secret| text_of(secret, CLUSTER).ok()?.parse().ok());
        let cluster = self.registered().await?.or(noted).or(own.as_ref().map(|own| own.cluster));
        let Some(cluster) = cluster else { return Ok(None) };
        let mut secret = found.clone().unwrap_or_else(|| empty_secret(SECRET));
        let data = secret.data.get_or_insert_default();
        data.insert(CLUSTER.into(), ByteString(cluster.to_string().into_bytes()));
        data.entry(NUMBERS.into()).or_insert_with(|| ByteString(b"{}".to_vec()));
        if !data.contains_key(PEM) {
            data.insert(PEM.into(), ByteString(Authority::new(cluster)?.to_pem().into_bytes()));
        }
        if own.is_some() && !self.own.admission().admits_plain() {
            data.remove(TAKEOVER);
        } else if found.is_none() {
            data.insert(TAKEOVER.into(), ByteString(b"true".to_vec()));
        }
        // Stored before anything is signed with it.
        match found {
            None => drop(self.secrets().create(&PostParams::default(), &secret).await?),
            Some(found) if found == secret => {}
            Some(_) => drop(self.secrets().replace(SECRET, &PostParams::default(), &secret).await?),
        }
        let mut authority = Authority::from_pem(&text_of(&secret, PEM)?)?;
        match text_of(&secret, LIFETIME).map(|text| text.trim().parse()) {
            Ok(Ok(seconds @ SHORTEST..)) => {
                authority = authority.lasting(Duration::from_secs(seconds))
            }
            // A slip of the pen must not end renewals.
            Ok(_) => tracing::warn!(
                "Secret {SECRET}: {LIFETIME} is ignored; accepted: a number from {SHORTEST} on"
            ),
            Err(_) => {}
        }
        Ok(Some(Stored { cluster, authority, secret }))
    }

    /// Renews the certificates of this process and of Prometheus if it is time, and tells nodes which authority signs.
    async fn tend(&self) -> Result<(), AuthorityError> {
        let Some(Stored { cluster, authority, secret }) = self.load().await? else { return Ok(()) };
        let fingerprint = authority.fingerprint();
        for (credentials, holder) in
            [(&self.own, Holder::Controller), (&self.failover, Holder::Failover)]
        {
            let issue = || Present::parse(&authority.issue(cluster, holder)?);
            match credentials.now() {
                None => {
                    if text_of(&secret, TAKEOVER).is_ok() {
                        credentials.admission().begin_takeover();
                    }
                    credentials.replace(issue()?);
                }
                Some(own)
                    if (own.cluster, own.authority()) != (cluster, fingerprint)
                        || own.is_due(SystemTime::now()) =>
                {
                    credentials.replace(issue()?.after(&own)?);
                }
                Some(_) => {}
            }
        }
        let told = self.maps().get(SECRET).await?.data.unwrap_or_default();
        if told.get("fingerprint").is_none_or(|told| told != fingerprint) {
            let patch = Patch::Merge(json!({"data": {"fingerprint": fingerprint}}));
            self.maps().patch(SECRET, &PatchParams::default(), &patch).await?;
            tracing::info!(%cluster, fingerprint, "the cluster has a new certificate authority");
        }
        self.tend_scraper(&authority, cluster).await
    }

    async fn tend_scraper(
        &self,
        authority: &Authority,
        cluster: ClusterId,
    ) -> Result<(), AuthorityError> {
        let (secrets, parameters) = (self.secrets(), PostParams::default());
        let found = secrets.get_opt(scraper::SECRET).await?;
        let mut secret = found.unwrap_or_else(|| empty_secret(scraper::SECRET));
        let data = secret.data.get_or_insert_default();
        let Some(renewed) = scraper::renewed(data, authority, cluster, SystemTime::now())? else {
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

    /// Signs a request, or says why not.
    async fn answer(&self, request: &CertificateSigningRequest) -> Result<(), AuthorityError> {
        let status = request.status.clone().unwrap_or_default();
        let decided = |kind: &str| status.conditions.iter().flatten().any(|c| c.type_ == kind);
        if status.certificate.is_some() || decided("Denied") || decided("Failed") {
            return Ok(());
        }
        let Some(Stored { cluster, authority, .. }) = self.load().await? else { return Ok(()) };
        let name = request.name_any();
        // Of several controllers one answers: the others change an object that is not there any more.
        let of = |object: &CertificateSigningRequest| json!({"resourceVersion": object.resource_version()});
        let requests: Api<CertificateSigningRequest> = Api::all(self.kubernetes.clone());
        let pem = String::from_utf8_lossy(&request.spec.request.0).into_owned();
        let allowed = match self.asks_for_itself(cluster, request, &pem) {
            Ok((node, number)) => self.owns(&node, number).await?.map(|()| number),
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
        let signed = authority.sign(cluster, Holder::Node(number), &pem)?;
        let signed = ByteString(signed.into_bytes());
        let patch =
            Patch::Merge(json!({"metadata": of(&request), "status": {"certificate": signed}}));
        requests.patch_status(&name, &PatchParams::default(), &patch).await?;
        Ok(())
    }

    /// The node that asks, as Kubernetes knows it, and the number that it asks for.
    fn asks_for_itself(
        &self,
        cluster: ClusterId,
        request: &CertificateSigningRequest,
        pem: &str,
    ) -> Result<(String, NodeId), String> {
        let account = format!("system:serviceaccount:{}:{ACCOUNT}", self.namespace);
        let who = request.spec.username.as_deref().unwrap_or_default();
        if who != account {
            return Err(format!("{who} may not ask; accepted: {account}"));
        }
        let node = request.spec.extra.as_ref().and_then(|extra| extra.get(NODE)?.first().cloned());
        let node =
            node.ok_or("Kubernetes does not say which node asks; accepted: 1.30 or newer")?;
        match Request::holder(pem) {
            Some((asked, Holder::Node(number))) if asked == cluster => Ok((node, number)),
            _ => Err(format!("the request is not for a node of cluster {cluster}")),
        }
    }

    /// Whether `number` is that of `node`, from now on if nobody has had it.
    async fn owns(&self, node: &str, number: NodeId) -> Result<Result<(), String>, AuthorityError> {
        for _ in 0..ATTEMPTS {
            let mut secret = self.secrets().get(SECRET).await?;
            let numbers = text_of(&secret, NUMBERS)?;
            let mut numbers: BTreeMap<String, String> = serde_json::from_str(&numbers)
                .map_err(|error| AuthorityError::Content(format!("Secret {SECRET}: {error}")))?;
            match numbers.get(&number.to_string()) {
                Some(owner) if owner == node => return Ok(Ok(())),
                Some(owner) => return Ok(Err(format!("number {number} is that of node {owner}"))),
                None => {}
            }
            numbers.insert(number.to_string(), node.to_owned());
            let text = serde_json::Value::from_iter(numbers).to_string();
            let data = secret.data.get_or_insert_default();
            data.insert(NUMBERS.to_owned(), ByteString(text.into_bytes()));
            match self.secrets().replace(SECRET, &PostParams::default(), &secret).await {
                Ok(_) => return Ok(Ok(())),
                // Somebody was faster: look again.
                Err(kube::Error::Api(status)) if status.code == 409 => sleep(PAUSE / 10).await,
                Err(error) => return Err(error.into()),
            }
        }
        Err(AuthorityError::Content(format!("Secret {SECRET} changed all the time")))
    }
}

fn empty_secret(name: &str) -> Secret {
    let labels = BTreeMap::from([("app.kubernetes.io/name".into(), "holdfast".into())]);
    let metadata =
        ObjectMeta { name: Some(name.into()), labels: Some(labels), ..ObjectMeta::default() };
    Secret { metadata, ..Secret::default() }
}

fn text_of(secret: &Secret, key: &str) -> Result<String, AuthorityError> {
    let found = secret.data.as_ref().and_then(|data| data.get(key));
    let found = found.and_then(|bytes| String::from_utf8(bytes.0.clone()).ok());
    found.ok_or_else(|| AuthorityError::Content(format!("Secret {SECRET} has no key {key}")))
}
