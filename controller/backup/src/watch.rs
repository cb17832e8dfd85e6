//! Tells the loop when an object that it acts on has changed, and which claims have our finalizer.

use crate::api::Api;
use crate::restore::{HeldClaims, is_held};
use futures::{Stream, StreamExt as _};
use k8s::{Identity, Kind};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::runtime::{WatchStreamExt as _, watcher};
use resources::{BackupRestore, BackupSchedule, BackupSource, BackupTarget, SnapshotSchedule};
use tokio::sync::Notify;

/// Watches Holdfast's own kinds. Runs forever.
pub async fn custom_resources(api: &Api, changed: &Notify) {
    tokio::join!(
        events::<BackupTarget>(api, changed).count(),
        events::<BackupSchedule>(api, changed).count(),
        events::<SnapshotSchedule>(api, changed).count(),
        events::<BackupSource>(api, changed).count(),
        events::<BackupRestore>(api, changed).count(),
    );
}

/// Watches all claims, and keeps `held` current. Runs forever.
pub async fn claims(api: &Api, changed: &Notify, held: &HeldClaims) {
    let events = events::<PersistentVolumeClaim>(api, changed);
    held.follow(events, |claim| is_held(claim).then_some(())).await;
}

/// The events of a kind. Each notifies `changed`, and so does an error, which may hide a change.
fn events<K: Kind>(
    api: &Api,
    changed: &Notify,
) -> impl Stream<Item = watcher::Result<watcher::Event<Identity<K>>>> + Send {
    let config = watcher::Config::default();
    let events = api.kubernetes.all::<K>().watch_changes(config).default_backoff();
    events.inspect(|_| changed.notify_one()).boxed()
}
