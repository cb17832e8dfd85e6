//! Keeps the CA in a Secret, and a copy of all but its key in a ConfigMap.
//!
//! A missing key is replaced with a new one, and a missing Secret is recreated from the copy, so losing
//! the key and rotating it are the same operation. Every write is a compare-and-set.

use crate::error::CaError;
use crate::names::{ADMISSIONS, CA_OBJECT, CLUSTER, FINGERPRINT};
use crate::node_ids::NodeIds;
use crate::scraper;
use core::time::Duration;
use credentials::{CertificateAuthority, LIFETIME};
use k8s::{Kubernetes, Objects};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::ResourceExt;
use kube::api::ObjectMeta;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::SystemTime;
use types::ClusterId;

/// The key of the CA's private key and certificate in the Secret.
const PEM: &str = "ca.pem";
/// The key of the [`NodeIds`] in the Secret and the ConfigMap.
const NODE_IDS: &str = "nodes.json";
/// Optional key of the Secret, set by an administrator: the lifetime of issued certificates.
const LIFETIME_SECONDS: &str = "lifetime-seconds";
/// It spans several of the nodes' renewal checks.
const MIN_LIFETIME_SECONDS: u64 = 60;
/// The ConfigMap in which the first node records the cluster's id.
const REGISTRY: &str = "holdfast-registry";
const REGISTRY_KEY: &str = "registry.json";

/// The CA as it is stored.
pub struct Stored {
    pub cluster: ClusterId,
    pub ca: CertificateAuthority,
    pub node_ids: NodeIds,
    secret: Secret,
}

pub struct Store {
    secrets: Objects<Secret>,
    maps: Objects<ConfigMap>,
}

impl Store {
    pub fn new(kubernetes: &Kubernetes, namespace: &str) -> Self {
        Self { secrets: kubernetes.namespaced(namespace), maps: kubernetes.namespaced(namespace) }
    }

    /// Loads the CA, and creates it if necessary.
    pub async fn load(&self) -> Result<Stored, CaError> {
        let found = match self.secrets.find(CA_OBJECT).await? {
            Some(secret) => secret,
            None => self.secret_from_copy().await?,
        };
        let node_ids: NodeIds = serde_json::from_str(text(&found, NODE_IDS).unwrap_or("{}"))
            .map_err(|source| CaError::Malformed { object: CA_OBJECT, key: NODE_IDS, source })?;
        let cluster = match text(&found, CLUSTER).and_then(|text| text.parse().ok()) {
            // Once a node has a certificate, the registry, which nodes write, no longer counts. Before,
            // a node that returns with data may replace it.
            Some(noted) if node_ids.knows(noted) => noted,
            noted => self.registered().await?.or(noted).ok_or(CaError::NoCluster)?,
        };
        let mut secret = found.clone();
        set_text(&mut secret, CLUSTER, cluster.to_string());
        let ca = match text(&found, PEM) {
            Some(pem) => CertificateAuthority::from_pem(pem)?,
            None => {
                let ca = CertificateAuthority::new(cluster)?;
                set_text(&mut secret, PEM, ca.to_pem());
                ca
            }
        };
        // The key is stored before anything is signed with it.
        if secret != found {
            secret = self.write(&secret).await?;
        }
        Ok(Stored { cluster, ca: ca.with_lifetime(lifetime(&secret)), node_ids, secret })
    }

    /// Replaces the node ids of `stored`. It is a conflict if the Secret has changed since.
    pub async fn record(&self, stored: &Stored, node_ids: &NodeIds) -> Result<(), CaError> {
        if *node_ids != stored.node_ids {
            let mut secret = stored.secret.clone();
            set_text(&mut secret, NODE_IDS, node_ids.to_json());
            self.write(&secret).await?;
        }
        Ok(())
    }

    /// Updates the ConfigMap, from which clients learn that they need a new certificate.
    pub async fn publish(&self, stored: &Stored) -> Result<(), CaError> {
        let fingerprint = stored.ca.fingerprint();
        let found = self.maps.get(CA_OBJECT).await?;
        let mut map = found.clone();
        let data = map.data.get_or_insert_default();
        data.insert(CLUSTER.into(), stored.cluster.to_string());
        data.insert(FINGERPRINT.into(), fingerprint.into());
        data.insert(NODE_IDS.into(), stored.node_ids.to_json());
        if map != found {
            self.maps.replace(&map).await?;
            tracing::info!(cluster = %stored.cluster, fingerprint, "published the CA");
        }
        Ok(())
    }

    /// Renews Prometheus' certificate if it is due.
    pub async fn renew_scraper(&self, stored: &Stored) -> Result<(), CaError> {
        let found = self.secrets.find(scraper::SECRET).await?;
        let mut secret = found.unwrap_or_else(|| empty_secret(scraper::SECRET));
        let data = secret.data.get_or_insert_default();
        if let Some(renewed) =
            scraper::renewed(data, &stored.ca, stored.cluster, SystemTime::now())?
        {
            *data = renewed;
            self.write(&secret).await?;
        }
        Ok(())
    }

    /// What administrators have decided about nodes, by node name.
    pub async fn admissions(&self) -> Result<BTreeMap<String, String>, CaError> {
        self.entries(ADMISSIONS).await
    }

    /// The entries of a ConfigMap; none if it does not exist.
    async fn entries(&self, name: &str) -> Result<BTreeMap<String, String>, CaError> {
        Ok(self.maps.find(name).await?.and_then(|map| map.data).unwrap_or_default())
    }

    async fn secret_from_copy(&self) -> Result<Secret, CaError> {
        let mut secret = empty_secret(CA_OBJECT);
        for (key, text) in self.entries(CA_OBJECT).await? {
            if key == CLUSTER || key == NODE_IDS {
                set_text(&mut secret, &key, text);
            }
        }
        Ok(secret)
    }

    /// The cluster's id in the registry, if the registry exists.
    async fn registered(&self) -> Result<Option<ClusterId>, CaError> {
        #[derive(Deserialize)]
        struct Registry {
            cluster: ClusterId,
        }
        let Some(text) = self.entries(REGISTRY).await?.remove(REGISTRY_KEY) else {
            return Ok(None);
        };
        let registry: Registry = serde_json::from_str(&text)
            .map_err(|source| CaError::Malformed { object: REGISTRY, key: REGISTRY_KEY, source })?;
        Ok(Some(registry.cluster))
    }

    async fn write(&self, secret: &Secret) -> Result<Secret, CaError> {
        Ok(match secret.resource_version() {
            None => self.secrets.create(secret).await?,
            Some(_) => self.secrets.replace(secret).await?,
        })
    }
}

fn lifetime(secret: &Secret) -> Duration {
    let Some(text) = text(secret, LIFETIME_SECONDS) else { return LIFETIME };
    if let Ok(seconds @ MIN_LIFETIME_SECONDS..) = text.trim().parse() {
        return Duration::from_secs(seconds);
    }
    // A typing error must not stop renewals.
    tracing::warn!(
        "Secret {CA_OBJECT}: {LIFETIME_SECONDS} is ignored; accepted: {MIN_LIFETIME_SECONDS} or more"
    );
    LIFETIME
}

pub fn empty_secret(name: &str) -> Secret {
    let labels = BTreeMap::from([("app.kubernetes.io/name".into(), "holdfast".into())]);
    let metadata =
        ObjectMeta { name: Some(name.into()), labels: Some(labels), ..ObjectMeta::default() };
    Secret { metadata, ..Secret::default() }
}

fn text<'s>(secret: &'s Secret, key: &str) -> Option<&'s str> {
    str::from_utf8(&secret.data.as_ref()?.get(key)?.0).ok()
}

pub fn set_text(secret: &mut Secret, key: &str, text: String) {
    secret.data.get_or_insert_default().insert(key.to_owned(), ByteString(text.into_bytes()));
}
