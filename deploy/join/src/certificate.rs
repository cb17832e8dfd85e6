//! Obtains this node's certificate from the CA, and stores it in the node's data directory.

use crate::files::CREDENTIALS;
use anyhow::Result;
use ca::Requester;
use client::credentials::renewal::{refresh, renew_forever};
use client::credentials::{Credentials, Error, Subject, file};
use core::time::Duration;
use std::path::Path;
use tokio::time::{sleep, timeout};
use types::{ClusterId, NodeId};
use uuid::Uuid;

/// How long start-up waits for a renewal if the node already has a certificate.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);
/// A request for the first certificate is repeated after this time without an answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Each denied request leaves an object behind for an hour.
const DENIAL_BACKOFF: Duration = Duration::from_secs(10);

/// Loads the credentials of node `number` of `cluster` from `directory`. Requests new ones if they are
/// missing or due. A node without any waits while the CA denies them, as it does until a removed node
/// is admitted.
///
/// # Errors
/// Only if the node has no credentials yet: an error of the API server or the operating system.
pub async fn obtain(
    ca: &Requester,
    directory: &Path,
    cluster: Uuid,
    number: u64,
) -> Result<Credentials> {
    let path = directory.join(CREDENTIALS);
    let cluster = ClusterId(cluster);
    let subject = Subject::Node(NodeId(number));
    let request = || refresh(ca, &path, cluster, subject);
    if file::read(&path).is_ok_and(|old| (old.cluster, old.subject) == (cluster, subject)) {
        // Do not wait long: the CA may be down, and volumes may be waiting for this node.
        if !matches!(timeout(RENEWAL_TIMEOUT, request()).await, Ok(Ok(_))) {
            tracing::warn!(
                "the certificate is not renewed yet; renewal continues in the background"
            );
        }
        return Ok(Credentials::follow(&path)?);
    }
    loop {
        match timeout(REQUEST_TIMEOUT, request()).await {
            Ok(Ok(_)) => return Ok(Credentials::follow(&path)?),
            Ok(Err(denial @ Error::Refused(_))) => {
                tracing::error!("{denial}");
                sleep(DENIAL_BACKOFF).await;
            }
            Ok(Err(error)) => return Err(error.into()),
            Err(_unanswered) => {}
        }
    }
}

/// Renews the node's credentials forever.
pub async fn renew(ca: &Requester, directory: &Path, cluster: Uuid, number: u64) {
    let subject = Subject::Node(NodeId(number));
    renew_forever(ca, &directory.join(CREDENTIALS), ClusterId(cluster), subject).await;
}
