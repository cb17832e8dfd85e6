//! Renews a credentials file before its certificate expires.
//!
//! A renewal is never authenticated by the old certificate, and it needs neither Raft nor another
//! node. A node or a whole cluster that was off until its certificates expired therefore renews
//! them in the normal way.

use crate::ca::Request;
use crate::error::Error;
use crate::file;
use crate::identity::TlsIdentity;
use crate::secret::on_disk;
use crate::subject::Subject;
use core::time::Duration;
use std::path::Path;
use std::time::SystemTime;
use tokio::time::{sleep, timeout};
use types::ClusterId;

/// How often to ask whether the CA was rotated.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest interval, for certificates that are valid for only seconds.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);

/// An authenticated channel to the CA.
pub trait Issuer: Sync {
    /// The fingerprint of the current CA, if it is known.
    fn ca(&self) -> impl Future<Output = Result<Option<String>, Error>> + Send;
    /// Returns the output of [`crate::CertificateAuthority::sign`] for `request`.
    fn sign(&self, request: &str) -> impl Future<Output = Result<String, Error>> + Send;
}

/// Returns the credentials at `path`, after renewing them unless they belong to `subject`, come
/// from the current CA and are not due. Each new certificate has a new key.
///
/// # Errors
/// The errors of `issuer`, or [`Error::Write`]. The file is left unchanged.
pub async fn refresh(
    issuer: &impl Issuer,
    path: &Path,
    cluster: ClusterId,
    subject: Subject,
) -> Result<TlsIdentity, Error> {
    let own = |identity: &TlsIdentity| (identity.cluster, identity.subject) == (cluster, subject);
    if let Ok(identity) = on_disk(path, file::read).await
        && own(&identity)
        && !identity.is_due(SystemTime::now())
        && issuer.ca().await?.is_none_or(|current| current == identity.ca())
    {
        return Ok(identity);
    }
    let request = Request::new(cluster, subject)?;
    let pem = request.credentials(&issuer.sign(&request.pem).await?);
    let identity = TlsIdentity::parse(&pem)?;
    if !own(&identity) {
        return Err(Error::Refused(format!(
            "it issued a certificate for {} of cluster {}",
            identity.subject, identity.cluster
        )));
    }
    if !identity.is_valid(SystemTime::now()) {
        return Err(Error::Clock);
    }
    on_disk(path, move |path| file::install(path, &pem)).await?;
    tracing::info!(%subject, ca = identity.ca(), "certificate renewed");
    Ok(identity)
}

/// Calls [`refresh`] periodically, forever.
pub async fn renew_forever(
    issuer: &impl Issuer,
    path: &Path,
    cluster: ClusterId,
    subject: Subject,
) {
    // An error is logged only when it differs from the previous one.
    let mut last_error = None;
    let mut delay = MIN_INTERVAL;
    loop {
        let attempt = timeout(ATTEMPT_TIMEOUT, refresh(issuer, path, cluster, subject)).await;
        match attempt.unwrap_or_else(|late| Err(Error::Unreachable(late.into()))) {
            Ok(identity) => {
                delay = identity.renewal_interval().clamp(MIN_INTERVAL, POLL_INTERVAL);
                last_error = None;
            }
            Err(error) => {
                let message = error.to_string();
                if last_error.as_ref() != Some(&message) {
                    last_error = Some(message);
                    tracing::warn!(%error, "cannot renew the certificate; retrying");
                }
                delay = (delay * 2).min(POLL_INTERVAL);
            }
        }
        sleep(delay).await;
    }
}
