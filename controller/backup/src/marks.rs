//! Tells the temporary claims of restores from those that only look like one.
//!
//! A tenant can copy their name, annotation and owner. So these count only on the claim that the
//! controller would create itself, and that it therefore fills, hands over and deletes.

use crate::api::{CALL_TIMEOUT, Result};
use crate::populate::source_of;
use crate::temporary::{Contents, contents, name_for};
use client::api::Volume;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::ListParams;
use resources::meta::uid;
use resources::{BackupRestore, BackupSource, RestorePhase};
use std::collections::BTreeSet;

/// The names that the temporary claims of `namespace` have, or are going to have.
///
/// # Errors
/// Those of the Kubernetes API.
pub async fn temporary_claims(
    kubernetes: &k8s::Kubernetes,
    namespace: &str,
) -> Result<BTreeSet<String>> {
    let all = ListParams::default();
    let kubernetes = kubernetes.clone().with_timeout(CALL_TIMEOUT);
    let sources = kubernetes.namespaced(namespace).list(&all).await?;
    let claims = kubernetes.namespaced(namespace).list(&all).await?;
    let requests = kubernetes.all().list(&all).await?;
    Ok(names(namespace, &claims, &sources, &requests))
}

fn names(
    namespace: &str,
    claims: &[PersistentVolumeClaim],
    sources: &[BackupSource],
    requests: &[BackupRestore],
) -> BTreeSet<String> {
    let prefix = format!("{namespace}/");
    let claims = claims.iter().filter(|claim| source_of(claim, sources).is_some());
    let requests = requests.iter().filter(|request| {
        request.spec.into.starts_with(&prefix) && request.phase() != RestorePhase::Done
    });
    claims.map(name_for).chain(requests.map(name_for)).collect()
}

/// Whether the controller is going to hand over the volume of a `temporary` claim. It does not if a tenant
/// has marked a claim that already had an ordinary volume.
pub fn will_be_handed_over(temporary: &PersistentVolumeClaim, volumes: &[Volume]) -> bool {
    let provisioned = format!("pvc-{}", uid(temporary));
    let Some(volume) = volumes.iter().find(|volume| volume.name == provisioned) else {
        return false;
    };
    contents(temporary) == Contents::Empty || volume.importing || !volume.restored_from.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse;
    use serde_json::json;

    #[test]
    fn only_a_restore_that_the_controller_runs_has_a_temporary_claim() {
        let sources = [BackupSource::new("offsite", Default::default())];
        let claims = [("1", "offsite"), ("2", "missing")].map(|(uid, name)| {
            let source =
                json!({ "apiGroup": "holdfast.dev", "kind": "BackupSource", "name": name });
            json!({ "metadata": { "uid": uid }, "spec": { "dataSourceRef": source } })
        });
        let requests =
            [("3", "shop/a", "Restoring"), ("4", "shop/a", "Done"), ("5", "shops/a", "Restoring")];
        let requests = requests.map(|(uid, into, phase)| {
            let spec = json!({ "target": "offsite", "claim": into, "into": into });
            json!({ "metadata": { "uid": uid }, "spec": spec, "status": { "phase": phase } })
        });
        let found = names("shop", &claims.map(parse), &sources, &requests.map(parse));
        assert_eq!(Vec::from_iter(found), ["restore-1", "restore-3"]);
    }

    #[test]
    fn mark_does_not_count_on_an_ordinary_volume() {
        let annotations = json!({ client::backup::RESTORE_ANNOTATION: "data" });
        let claim = parse(json!({ "metadata": { "uid": "1", "annotations": annotations } }));
        for importing in [false, true] {
            let volume = Volume { name: "pvc-1".into(), importing, ..Volume::default() };
            assert_eq!(will_be_handed_over(&claim, &[volume]), importing);
        }
    }
}
