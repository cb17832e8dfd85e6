//! Chooses the default StorageClass for the chart's `defaultClass=auto`. The chart cannot, because it must
//! render the same on every cluster.

use core::time::Duration;
use k8s::{CallError, Kubernetes, Published};
use k8s_openapi::api::storage::v1::StorageClass;
use tokio::sync::watch;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const IS_DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";
const REPLICATED: &str = "holdfast-replicated";
const SINGLE: &str = "holdfast-single";

/// Keeps the annotation of the chart's two classes current. Never returns.
pub async fn maintain(mut seen: watch::Receiver<Published>) {
    while seen.changed().await.is_ok() {
        let Published { kubernetes, view: Some((_, view)) } = seen.borrow().clone() else {
            continue;
        };
        if let Err(error) = reconcile(&kubernetes, view.nodes.len()).await
            && !error.is_conflict()
        {
            tracing::warn!(%error, "cannot choose the default StorageClass");
        }
        sleep(CHECK_INTERVAL).await;
    }
}

async fn reconcile(kubernetes: &Kubernetes, nodes: usize) -> Result<(), CallError> {
    let api = kubernetes.all::<StorageClass>();
    let classes = api.list_without_gaps().await?;
    let chosen = choose(&classes, nodes);
    for class in classes.iter().filter(|class| is_own(class)) {
        let wanted = class.metadata.name.as_deref() == chosen;
        if is_default(class) != wanted {
            let mut changed = class.clone();
            let annotations = changed.metadata.annotations.get_or_insert_default();
            annotations.insert(IS_DEFAULT.to_owned(), wanted.to_string());
            api.update(class, &changed).await?;
        }
    }
    Ok(())
}

/// `nodes` counts those of Kubernetes. Counting pools would give claims one replica while nodes still join.
fn choose(classes: &[StorageClass], nodes: usize) -> Option<&'static str> {
    if classes.iter().any(|class| is_default(class) && !is_own(class)) {
        return None;
    }
    Some(if nodes == 1 { SINGLE } else { REPLICATED })
}

fn is_own(class: &StorageClass) -> bool {
    matches!(class.metadata.name.as_deref(), Some(REPLICATED | SINGLE))
}

fn is_default(class: &StorageClass) -> bool {
    class
        .metadata
        .annotations
        .iter()
        .flatten()
        .any(|(key, value)| key == IS_DEFAULT && value == "true")
}
