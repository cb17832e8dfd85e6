//! The mount options and Secrets of a PersistentVolume, as csi-provisioner takes them from a StorageClass.
//!
//! They never come from a volume's record or a backup. Root on a node or a user of the target's key can
//! write those, and could make kubelet hand over any Secret.

use health::kubernetes::{DRIVER, text};
use serde_json::{Value, json};

const PREFIX: &str = "csi.storage.k8s.io/";
/// The fields of `spec.csi`, each with the start of its parameters.
const SECRETS: [(&str, &str); 4] = [
    ("controllerExpandSecretRef", "controller-expand-"),
    ("nodeExpandSecretRef", "node-expand-"),
    ("nodePublishSecretRef", "node-publish-"),
    ("nodeStageSecretRef", "node-stage-"),
];

/// The class of Holdfast that the PersistentVolume `volume` names, if it is among `objects`.
pub fn find<'o>(objects: &'o [Value], volume: &Value) -> Option<&'o Value> {
    objects.iter().find(|class| {
        class["provisioner"] == DRIVER
            && class["metadata"]["name"] == volume["spec"]["storageClassName"]
    })
}

/// Adds the mount options of `class` to `volume`, and the Secrets that it lacks. `claim` is the metadata
/// of its claim. A Secret is left out if its name depends on an annotation that the claim lacks.
pub fn apply(class: &Value, claim: &Value, volume: &mut Value) {
    if class["mountOptions"].is_array() {
        volume["spec"]["mountOptions"] = class["mountOptions"].clone();
    }
    let volume_name = text(volume, "/metadata/name").to_owned();
    for (field, call) in SECRETS {
        let parameter = |part: &str| {
            let specific = class["parameters"][format!("{PREFIX}{call}secret-{part}")].as_str();
            let general = class["parameters"][format!("{PREFIX}secret-{part}")].as_str();
            expand(specific.or(general)?, &volume_name, claim)
        };
        if let Some(namespace) = parameter("namespace")
            && let Some(name) = parameter("name")
            && volume["spec"]["csi"].get(field).is_none()
        {
            volume["spec"]["csi"][field] = json!({ "namespace": namespace, "name": name });
        }
    }
}

/// Replaces the variables in `template`; `None` if one has no value.
fn expand(template: &str, volume_name: &str, claim: &Value) -> Option<String> {
    let mut parts = template.split("${");
    let mut expanded = parts.next()?.to_owned();
    for part in parts {
        let (variable, rest) = part.split_once('}')?;
        expanded += match variable {
            "pv.name" => volume_name,
            "pvc.name" => text(claim, "/name"),
            "pvc.namespace" => text(claim, "/namespace"),
            other => {
                let key = other.strip_prefix("pvc.annotations['")?.strip_suffix("']")?;
                claim["annotations"][key].as_str()?
            }
        };
        expanded += rest;
    }
    Some(expanded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_those_of_the_provisioner() {
        let claim = json!({ "namespace": "shop", "name": "data", "annotations": { "a/b": "c" } });
        for (template, expected) in [
            ("${pvc.namespace}.${pvc.name}-${pv.name}-key", Some("shop.data-pv-key")),
            ("${pvc.annotations['a/b']}", Some("c")),
            ("${pvc.annotations['missing']}", None),
        ] {
            assert_eq!(expand(template, "pv", &claim).as_deref(), expected);
        }
    }
}
