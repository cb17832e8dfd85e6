//! Says what the user has to change in the manifests of a claim that was moved.

use super::record::Record;
use health::kubernetes::requested_size;
use health::moves::MoveStatus;
use k8s_openapi::api::apps::v1::StatefulSet;
use resources::meta;

/// The changes for a claim that may come from a template of one of `sets`.
pub fn advice(record: &Record, sets: &[StatefulSet]) -> String {
    let MoveStatus { namespace, claim, to, .. } = &record.status;
    let mut fields = format!("storageClassName: {to}");
    if let Some(exchange) = &record.details.exchange
        && requested_size(&exchange.claim) != record.details.size
    {
        fields += &format!(" and storage: {}", record.details.size);
    }
    let mut sets = sets.iter().filter(|set| meta::namespace(*set) == namespace);
    let found = sets.find_map(|set| Some((meta::name(set), template_of(set, claim)?)));
    match found {
        Some((set, template)) => format!(
            "StatefulSet {namespace}/{set}: set {fields} in the claim template {template}. A template \
             is immutable, so before you apply that, run\n  `kubectl delete statefulset -n {namespace} \
             {set} --cascade=orphan`, which keeps the pods and claims."
        ),
        None => format!(
            "PersistentVolumeClaim {namespace}/{claim}: set {fields}, and remove any volumeName, \
             selector, dataSource and volumeAttributesClassName."
        ),
    }
}

/// The template from which `set` creates `claim`, whose name is then `TEMPLATE-SET-ORDINAL`.
fn template_of<'s>(set: &'s StatefulSet, claim: &str) -> Option<&'s str> {
    let (prefix, ordinal) = claim.rsplit_once('-')?;
    ordinal.parse::<u32>().ok()?;
    let templates = set.spec.volume_claim_templates.iter().flatten().map(meta::name);
    templates.into_iter().find(|template| format!("{template}-{}", meta::name(set)) == prefix)
}
