//! Lists the Kubernetes objects of a diagnosis.
//!
//! The API server answers from its cache, except for Events. Pods and Events are listed only where they
//! are needed, because all of them may not fit into this process's memory.

use health::kubernetes::{Kind, Kubernetes, LABEL, Object, reduce};
use k8s::CallError;
use k8s_openapi::api::core::v1::{Event, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::ListParams;
use resources::BackupTarget;
use std::collections::BTreeSet;

/// Adds objects to the input of a diagnosis. All methods fail with the error of an API call.
pub struct Listing<'a> {
    pub api: &'a k8s::Kubernetes,
    /// Holdfast's namespace.
    pub namespace: &'a str,
}

impl Listing<'_> {
    /// What every diagnosis needs.
    pub async fn essentials(&self) -> Result<Kubernetes, CallError> {
        let all = ListParams::default();
        let mut found = Kubernetes::default();
        self.add::<Pod>(&mut found, self.namespace, all.clone().labels(LABEL)).await?;
        self.add::<Pod>(&mut found, "", all.clone().fields("status.phase=Pending")).await?;
        self.add::<Node>(&mut found, "", all.clone()).await?;
        self.add::<StorageClass>(&mut found, "", all.clone()).await?;
        // A claim that is listed as bound then has its PersistentVolume in the next list.
        self.add::<PersistentVolumeClaim>(&mut found, "", all.clone()).await?;
        self.add::<PersistentVolume>(&mut found, "", all.clone()).await?;
        match self.add::<BackupTarget>(&mut found, "", all).await {
            // Without backups, the kind or the right to list it is missing.
            Err(error) if matches!(error.code(), Some(403 | 404)) => {}
            added => added?,
        }
        Ok(found)
    }

    pub async fn add_warnings(
        &self,
        found: &mut Kubernetes,
        namespace: &str,
    ) -> Result<(), CallError> {
        self.add::<Event>(found, namespace, ListParams::default().fields("type=Warning")).await
    }

    pub async fn add_pods(&self, found: &mut Kubernetes, namespace: &str) -> Result<(), CallError> {
        self.add::<Pod>(found, namespace, ListParams::default()).await
    }

    /// Adds the objects that `found` lacks. An empty `namespace` stands for all.
    async fn add<K: k8s::Kind + Kind + Into<Object>>(
        &self,
        found: &mut Kubernetes,
        namespace: &str,
        which: ListParams,
    ) -> Result<(), CallError> {
        let listed = self.api.namespaced::<K>(namespace).list(&which.match_any()).await?;
        let known: BTreeSet<_> = found.all::<K>().map(|object| object.meta().uid.clone()).collect();
        for object in listed {
            if !known.contains(&object.meta().uid) {
                found.objects.extend(reduce(object.into(), Some(self.namespace)));
            }
        }
        Ok(())
    }
}
