//! Marks the default StorageClass. The chart cannot choose it, because it must render the same on every cluster.

use clap::ValueEnum;
use core::time::Duration;
use k8s::{CallError, Kubernetes, Published};
use k8s_openapi::api::storage::v1::StorageClass;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const IS_DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";
const REPLICATED: &str = "holdfast-replicated";
const SINGLE: &str = "holdfast-single";

/// The chart's value `defaultClass`.
#[derive(Clone, Copy, Debug, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum DefaultClass {
    Auto,
    HoldfastReplicated,
    HoldfastSingle,
    None,
}

impl DefaultClass {
    /// `nodes` counts those of Kubernetes. Counting pools would give claims one replica while nodes still join.
    fn choose(self, classes: &[StorageClass], nodes: usize) -> Option<&'static str> {
        match self {
            Self::Auto if classes.iter().any(|class| is_default(class) && !is_own(class)) => None,
            Self::Auto if nodes == 1 => Some(SINGLE),
            Self::Auto | Self::HoldfastReplicated => Some(REPLICATED),
            Self::HoldfastSingle => Some(SINGLE),
            Self::None => None,
        }
    }
}

/// Keeps the annotation of the chart's two classes current. Never returns.
pub async fn maintain(mut seen: watch::Receiver<Published>, setting: DefaultClass) {
    while seen.changed().await.is_ok() {
        let Published { kubernetes, view: Some((_, view)) } = seen.borrow().clone() else {
            continue;
        };
        if let Err(error) = reconcile(&kubernetes, setting, view.nodes.len()).await
            && !error.is_conflict()
        {
            tracing::warn!(%error, "cannot choose the default StorageClass");
        }
        sleep(CHECK_INTERVAL).await;
    }
}

async fn reconcile(
    kubernetes: &Kubernetes,
    setting: DefaultClass,
    nodes: usize,
) -> Result<(), CallError> {
    let api = kubernetes.all::<StorageClass>();
    let classes = api.list_without_gaps().await?;
    let chosen = setting.choose(&classes, nodes);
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
