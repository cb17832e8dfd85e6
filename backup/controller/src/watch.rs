//! Tells the loop when an object that it acts on has changed.

use futures::{StreamExt as _, stream};
use k8s::Decoded;
use kube::Api;
use kube::core::{ApiResource, DynamicObject, GroupVersionKind};
use kube::runtime::{WatchStreamExt as _, watcher};
use tokio::sync::Notify;

/// A watch whose connection has died silently is replaced after this long.
const WATCH_TIMEOUT_SECONDS: u32 = 30;

/// Runs forever.
pub async fn notify_of_changes(client: kube::Client, changed: &Notify) {
    let ours =
        ["BackupTarget", "BackupSchedule", "SnapshotSchedule", "BackupSource", "BackupRestore"]
            .map(|kind| GroupVersionKind::gvk("holdfast.dev", "v1alpha1", kind));
    let kinds = ours.into_iter().chain([GroupVersionKind::gvk("", "v1", "PersistentVolumeClaim")]);
    let mut events = stream::select_all(kinds.map(|kind| {
        let objects =
            Api::<Decoded<DynamicObject>>::all_with(client.clone(), &ApiResource::from_gvk(&kind));
        watcher(objects, watcher::Config::default().timeout(WATCH_TIMEOUT_SECONDS))
            .default_backoff()
            .boxed()
    }));
    // An error counts too, because a change may have been missed.
    while events.next().await.is_some() {
        changed.notify_one();
    }
}
