//! Gets the user a short-lived certificate with a CertificateSigningRequest.
//!
//! The key exists only in memory, so every command is subject to the RBAC rules of that moment. The
//! answer includes the CA's certificate, which thus comes from Kubernetes and never from a node.

use super::kubectl::Kubectl;
use super::own_pods;
use anyhow::{Context as _, Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use client::credentials::{
    CertificateAuthority, REQUESTED_USAGES, Request, Subject, Terms, TlsIdentity,
};
use serde::Deserialize;
use serde_json::json;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use types::ClusterId;

const SIGNER: &str = "holdfast.dev/user";
const LIFETIME: Duration = Duration::from_secs(3600);
const KUBECTL_TIMEOUT: Duration = Duration::from_secs(60);
/// A CA that runs answers well within this time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How much longer a user who cannot sign waits for the CA, unless `--timeout` says otherwise.
const LATE_ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between two looks at the request doubles within these bounds.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The request was neither signed nor denied.
#[derive(Debug, thiserror::Error)]
#[error(
    "no holdfast-ca pod has answered your certificate request; check them with \
     `kubectl get pods -n {namespace} -l app.kubernetes.io/component=ca`"
)]
pub struct CaUnavailable {
    namespace: String,
}

#[derive(Deserialize)]
struct SigningRequest {
    #[serde(default)]
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    conditions: Vec<Condition>,
    /// The user's certificate and the CA's, as PEM in base64.
    certificate: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Condition {
    r#type: String,
    message: String,
}

#[derive(Deserialize)]
struct CaSecret {
    data: CaData,
}

/// The values are in base64.
#[derive(Deserialize)]
struct CaData {
    #[serde(rename = "ca.pem")]
    pem: String,
    cluster: String,
}

/// A new key with a certificate for the highest role that the user has. `limit` is the value of `--timeout`.
///
/// # Errors
/// [`CaUnavailable`], the CA's reason for a denial, or kubectl's error.
pub async fn obtain(kubectl: &Kubectl, limit: Option<Duration>) -> Result<TlsIdentity> {
    let namespace = own_pods::namespace(kubectl).await?.context("Holdfast is not installed")?;
    // The CA replaces the cluster id, and lowers the role if RBAC says so.
    let request = Request::new(ClusterId::default(), Subject::Administrator)?;
    let name = submit(kubectl, &request).await.context("cannot request a certificate")?;
    let mut answer = pin!(wait_for_answer(kubectl, name.trim()));
    let certificates = if let Ok(answered) = timeout(ANSWER_TIMEOUT, &mut answer).await {
        answered?
    } else {
        match sign_with_secret(kubectl, namespace, &request).await {
            Ok(certificates) => {
                eprintln!(
                    "warning: no holdfast-ca pod answers, so your certificate was signed here with the CA's Secret"
                );
                certificates
            }
            Err(error) => {
                tracing::debug!("cannot sign with the CA's Secret: {error:#}");
                eprintln!("Waiting for a holdfast-ca pod to sign your certificate.");
                let late = timeout(limit.unwrap_or(LATE_ANSWER_TIMEOUT), answer).await;
                late.map_err(|_| CaUnavailable { namespace: namespace.to_owned() })??
            }
        }
    };
    Ok(TlsIdentity::parse(&request.credentials(&certificates))?)
}

/// Returns the new object as `KIND/NAME`. Kubernetes deletes it an hour after it was answered.
async fn submit(kubectl: &Kubectl, request: &Request) -> Result<String> {
    let object = json!({
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": { "generateName": "holdfast-user-" },
        "spec": {
            "signerName": SIGNER,
            "usages": REQUESTED_USAGES,
            "expirationSeconds": LIFETIME.as_secs(),
            "request": BASE64_STANDARD.encode(&request.pem),
        },
    });
    // Validation in kubectl would download the API's schema.
    let create = ["create", "--validate=false", "-o", "name", "-f", "-"];
    kubectl.query_with(&create, &object.to_string(), KUBECTL_TIMEOUT).await
}

async fn wait_for_answer(kubectl: &Kubectl, name: &str) -> Result<String> {
    let mut interval = MIN_POLL_INTERVAL;
    loop {
        let printed = kubectl.query(&["get", name, "-o", "json"], KUBECTL_TIMEOUT).await?;
        let SigningRequest { status } = serde_json::from_str(&printed)?;
        for condition in &status.conditions {
            if matches!(condition.r#type.as_str(), "Denied" | "Failed") {
                bail!(client::credentials::Error::Refused(condition.message.clone()));
            }
        }
        if let Some(certificates) = &status.certificate {
            return decode(certificates);
        }
        sleep(interval).await;
        interval = (interval * 2).min(MAX_POLL_INTERVAL);
    }
}

/// The last resort. It grants nothing new, because a user who may read the Secret controls the cluster.
async fn sign_with_secret(kubectl: &Kubectl, namespace: &str, request: &Request) -> Result<String> {
    let get = ["get", "secret/holdfast-ca", "-n", namespace, "-o", "json"];
    let whoami = ["auth", "whoami", "-o", "jsonpath={.status.userInfo.username}"];
    let (secret, user) = tokio::try_join!(
        kubectl.query(&get, KUBECTL_TIMEOUT),
        kubectl.query(&whoami, KUBECTL_TIMEOUT)
    )?;
    // The parser's own message might quote the key.
    let CaSecret { data } = serde_json::from_str(&secret).ok().context("it has no CA yet")?;
    let ca = CertificateAuthority::from_pem(&decode(&data.pem)?)?;
    let terms = Terms { name: Some(user.trim().to_owned()), lifetime: Some(LIFETIME) };
    Ok(ca.sign_with(
        decode(&data.cluster)?.parse()?,
        Subject::Administrator,
        &request.pem,
        &terms,
    )?)
}

fn decode(base64: &str) -> Result<String> {
    Ok(String::from_utf8(BASE64_STANDARD.decode(base64)?)?)
}
