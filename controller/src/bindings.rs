//! Records each bound PersistentVolume in its volume's metadata, from where `holdfast adopt` can
//! recreate it. CreateVolume cannot do this: it sees neither the class name nor the Secrets' names.

use client::Client;
use client::api::RecordBindingRequest;
use core::time::Duration;
use k8s::{Backing, Published, View};
use std::collections::BTreeMap;
use tokio::sync::watch;
use tokio::time::sleep;

/// The shortest interval between two comparisons.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the records current with what the failover controller observes.
pub async fn record_bindings(mut seen: watch::Receiver<Published>, client: Client) {
    while seen.changed().await.is_ok() {
        let view = seen.borrow().view.clone().filter(|(at, _)| at.elapsed() < CHECK_INTERVAL);
        for request in view.map(|(_, view)| outdated(&view)).unwrap_or_default() {
            let claim = request.claim.clone();
            if let Err(error) = client.record_binding(request).await {
                tracing::warn!(claim, %error, "cannot record the claim's PersistentVolume");
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn outdated(view: &View) -> Vec<RecordBindingRequest> {
    // If two PersistentVolumes name one volume, every instance records the same one.
    let mut claims = BTreeMap::new();
    for claim in view.claims.values() {
        if let Backing::Holdfast(id) = &claim.backing {
            claims.insert(id, claim);
        }
    }
    let requests = view.volumes.values().filter_map(|volume| {
        let bound = claims.get(&volume.volume_id)?;
        let claim = format!("{}/{}", bound.namespace, bound.name);
        let binding = &bound.volume.binding;
        (claim != volume.claim || *binding != volume.binding).then(|| RecordBindingRequest {
            volume_id: volume.volume_id.clone(),
            snapshot_id: String::new(),
            claim,
            binding: binding.clone(),
        })
    });
    requests.collect()
}
