//! Tells the temporary claims of restores from those that only look like one.
//!
//! A tenant can copy their name, annotation and owner. So these count only on the claim that the
//! controller would create itself, and that it therefore fills, hands over and deletes.

use crate::api::{HOLDFAST, Result, list_with};
use crate::populate::source_of;
use crate::temporary::{Contents, claims_in, contents, name_for};
use client::api::Volume;
use health::kubernetes::text;
use kube::api::ListParams;
use serde_json::Value;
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
    let sources = format!("{HOLDFAST}/namespaces/{namespace}/backupsources");
    let sources = list_with(kubernetes, &sources, &all).await?;
    let claims = list_with(kubernetes, &claims_in(namespace), &all).await?;
    let requests = list_with(kubernetes, &format!("{HOLDFAST}/backuprestores"), &all).await?;
    Ok(names(namespace, &claims, &sources, &requests))
}

fn names(
    namespace: &str,
    claims: &[Value],
    sources: &[Value],
    requests: &[Value],
) -> BTreeSet<String> {
    let prefix = format!("{namespace}/");
    let claims = claims.iter().filter(|claim| source_of(claim, sources).is_some());
    let requests = requests.iter().filter(|request| {
        text(request, "/spec/into").starts_with(&prefix) && request["status"]["phase"] != "Done"
    });
    claims.chain(requests).map(name_for).collect()
}

/// Whether the controller is going to hand over the volume of a `temporary` claim. It does not if a tenant
/// has marked a claim that already had an ordinary volume.
pub fn will_be_handed_over(temporary: &Value, volumes: &[Volume]) -> bool {
    let provisioned = format!("pvc-{}", text(temporary, "/metadata/uid"));
    let Some(volume) = volumes.iter().find(|volume| volume.name == provisioned) else {
        return false;
    };
    contents(temporary) == Contents::Empty || volume.importing || !volume.restored_from.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_restore_that_the_controller_runs_has_a_temporary_claim() {
        let sources = [json!({ "metadata": { "name": "offsite" } })];
        let claims = [("1", "offsite"), ("2", "missing")].map(|(uid, name)| {
            let source =
                json!({ "apiGroup": "holdfast.dev", "kind": "BackupSource", "name": name });
            json!({ "metadata": { "uid": uid }, "spec": { "dataSourceRef": source } })
        });
        let requests =
            [("3", "shop/a", "Restoring"), ("4", "shop/a", "Done"), ("5", "shops/a", "Restoring")];
        let requests = requests.map(|(uid, into, phase)| {
            json!({ "metadata": { "uid": uid }, "spec": { "into": into }, "status": { "phase": phase } })
        });
        let found = names("shop", &claims, &sources, &requests);
        assert_eq!(Vec::from_iter(found), ["restore-1", "restore-3"]);
    }

    #[test]
    fn mark_does_not_count_on_an_ordinary_volume() {
        let annotations = json!({ client::backup::RESTORE_ANNOTATION: "data" });
        let claim = json!({ "metadata": { "uid": "1", "annotations": annotations } });
        for importing in [false, true] {
            let volume = Volume { name: "pvc-1".into(), importing, ..Volume::default() };
            assert_eq!(will_be_handed_over(&claim, &[volume]), importing);
        }
    }
}
