//! The cluster's certificate authority (CA) on Kubernetes, and its client.
//!
//! The CA is a Deployment of its own, whose service account alone can read the key. Nodes,
//! controllers and users submit CertificateSigningRequests, in which the API server records who they
//! are. The CA never asks a replicator: renewal must work without Raft, and no node may influence
//! what another one gets (docs/internals/decisions/certificates.md).
//!
//! Reading order: `decide` and `node_ids` (who gets which certificate, without I/O), `store` (the
//! Secret), `signer` and `queue` (answering requests), `scraper`, `snapshot_metadata`, and `requester`
//! (the client).
#![forbid(unsafe_code)]

mod decide;
mod error;
mod names;
mod node_ids;
mod queue;
mod requester;
mod scraper;
mod signer;
mod snapshot_metadata;
mod store;

pub use requester::{Requester, issue_to_user, keep_renewed};

use core::time::Duration;
use error::CaError;
use signer::Signer;
use snapshot_metadata::SnapshotMetadata;
use store::Store;
use tokio::time::{sleep, timeout};

/// Interval between checks of the Secret.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The interval until the first node has registered.
const START_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the CA of the installation in `namespace`. Several may run at once. Never returns.
/// `has_snapshot_metadata` says whether the installation offers changed blocks to backup tools.
pub async fn run(kubernetes: k8s::Kubernetes, namespace: String, has_snapshot_metadata: bool) {
    let kubernetes = kubernetes.with_timeout(CHECK_TIMEOUT);
    let store = Store::new(&kubernetes, &namespace);
    let signer = Signer::new(&kubernetes, &namespace);
    let snapshot_metadata = SnapshotMetadata::new(&kubernetes, &namespace);
    tokio::join!(maintain(&store), signer.run(), snapshot_metadata.maintain(has_snapshot_metadata));
}

/// Creates a missing key, publishes the CA's fingerprint, and renews Prometheus' certificate.
async fn maintain(store: &Store) {
    let check = async || -> Result<(), CaError> {
        let stored = store.load().await?;
        store.publish(&stored).await?;
        store.renew_scraper(&stored).await
    };
    tracing::info!("the CA signs requests once a node has registered");
    loop {
        let mut interval = CHECK_INTERVAL;
        match timeout(CHECK_TIMEOUT, check()).await.unwrap_or(Err(CaError::Timeout)) {
            Err(CaError::NoCluster) => interval = START_INTERVAL,
            Err(error) if !error.is_conflict() => tracing::warn!(%error, "cannot maintain the CA"),
            _ => {}
        }
        sleep(interval).await;
    }
}
