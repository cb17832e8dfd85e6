//! Decodes each Kubernetes object by itself, and only the fields that the controllers use.
//!
//! The API server stores objects that our decoders reject: a tenant chooses the shape of
//! `managedFields`, and a later Kubernetes may change a type. Such an object must not fail the list or
//! the watch that contains it. Fields that are left out are skipped without being interpreted.

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::Resource;
use kube::core::{DynamicObject, ObjectMeta};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The fields that the API server validates in every object.
const IDENTITY: [&str; 4] =
    ["metadata.name", "metadata.namespace", "metadata.uid", "metadata.resourceVersion"];

/// A kind of which only some fields are decoded. All others are absent.
pub trait UsedFields: DeserializeOwned {
    /// Their paths, besides those of [`IDENTITY`]. A path through an array applies to each item. One
    /// that ends with a dot gives an empty object if the field exists.
    const PATHS: &[&str];
}

impl UsedFields for Pod {
    const PATHS: &[&str] = &[
        "metadata.annotations",
        "metadata.deletionGracePeriodSeconds",
        "metadata.deletionTimestamp",
        "metadata.finalizers",
        "metadata.labels",
        "metadata.managedFields.fieldsV1.f:spec.f:nodeName.",
        "metadata.managedFields.subresource",
        "metadata.ownerReferences",
        "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution",
        "spec.nodeName",
        "spec.nodeSelector",
        "spec.tolerations",
        "spec.volumes.ephemeral.",
        "spec.volumes.name",
        "spec.volumes.persistentVolumeClaim.claimName",
        "status.containerStatuses.restartCount",
        "status.containerStatuses.state.running.",
        "status.containerStatuses.state.terminated.",
        "status.initContainerStatuses.restartCount",
        "status.initContainerStatuses.state.running.",
        "status.initContainerStatuses.state.terminated.",
        "status.phase",
    ];
}

impl UsedFields for Node {
    const PATHS: &[&str] = &["metadata.labels", "spec.taints", "spec.unschedulable"];
}

impl UsedFields for PersistentVolume {
    const PATHS: &[&str] = &["metadata.annotations", "metadata.labels", "spec", "status.phase"];
}

impl UsedFields for PersistentVolumeClaim {
    const PATHS: &[&str] = &["metadata.annotations", "spec.storageClassName"];
}

/// For a watch that only notices changes.
impl UsedFields for DynamicObject {
    const PATHS: &[&str] = &[];
}

/// An object's identity, with its [`UsedFields`] or the reason why they cannot be decoded.
#[derive(Clone, Debug)]
pub struct Decoded<K> {
    identity: ObjectMeta,
    pub(crate) fields: Result<K, String>,
}

impl<K> Decoded<K> {
    /// Logs a warning if the fields cannot be decoded.
    pub(crate) fn or_warn(&self) -> Option<&K> {
        if let Err(error) = &self.fields {
            let ObjectMeta { namespace, name, .. } = &self.identity;
            tracing::warn!(namespace, name, error, "skipped an object that cannot be decoded");
        }
        self.fields.as_ref().ok()
    }

    /// For a call about this object alone.
    pub(crate) fn required(self) -> kube::Result<K> {
        self.fields.map_err(|error| kube::Error::SerdeError(serde_json::Error::custom(error)))
    }
}

impl<'de, K: UsedFields> Deserialize<'de> for Decoded<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = Box::<RawValue>::deserialize(deserializer)?;
        let identity = select(&raw, &IDENTITY).map_err(D::Error::custom)?;
        let identity = ObjectMeta::deserialize(&identity["metadata"]).unwrap_or_default();
        let fields = select(&raw, &[&IDENTITY, K::PATHS].concat()).and_then(serde_json::from_value);
        Ok(Self { identity, fields: fields.map_err(|error| error.to_string()) })
    }
}

impl<K: Resource> Resource for Decoded<K> {
    type DynamicType = K::DynamicType;
    type Scope = K::Scope;

    fn kind(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::kind(dynamic)
    }

    fn group(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::group(dynamic)
    }

    fn version(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::version(dynamic)
    }

    fn plural(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::plural(dynamic)
    }

    fn meta(&self) -> &ObjectMeta {
        &self.identity
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.identity
    }
}

/// The members of a JSON object. Null has none.
fn members(json: &str) -> serde_json::Result<BTreeMap<String, &RawValue>> {
    serde_json::from_str(json).map(Option::unwrap_or_default)
}

fn elements(array: &RawValue) -> serde_json::Result<Vec<&RawValue>> {
    serde_json::from_str(array.get()).map(Option::unwrap_or_default)
}

/// The fields of `object` at `paths`. The recursion is no deeper than the longest path.
fn select(object: &RawValue, paths: &[&str]) -> serde_json::Result<Value> {
    let mut kept = Map::new();
    for (name, raw) in members(object.get())? {
        let below = paths.iter().filter_map(|path| path.strip_prefix(&name)?.strip_prefix('.'));
        let below = Vec::from_iter(below);
        let value = if !name.is_empty() && paths.contains(&name.as_str()) {
            serde_json::from_str(raw.get())?
        } else if below.is_empty() || raw.get() == "null" {
            continue;
        } else if raw.get().starts_with('[') {
            let items = elements(raw)?.into_iter().map(|item| select(item, &below));
            items.collect::<Result<Value, _>>()?
        } else {
            select(raw, &below)?
        };
        kept.insert(name, value);
    }
    Ok(Value::Object(kept))
}

/// Parses an object or a list, without `managedFields`. An item that cannot be parsed is skipped with a
/// warning.
///
/// # Errors
/// If any other part cannot be parsed.
pub fn parse_untyped(json: &str) -> serde_json::Result<Value> {
    let mut fields = members(json)?;
    let Some(raw_items) = fields.remove("items") else { return without_managed_fields(fields) };
    let mut items = Vec::new();
    for raw in elements(raw_items)? {
        match members(raw.get()).and_then(without_managed_fields) {
            Ok(item) => items.push(item),
            Err(error) => {
                let object = select(raw, &IDENTITY)?;
                tracing::warn!(%object, %error, "skipped an object that cannot be decoded");
            }
        }
    }
    let mut list = without_managed_fields(fields)?;
    list["items"] = items.into();
    Ok(list)
}

fn without_managed_fields(mut fields: BTreeMap<String, &RawValue>) -> serde_json::Result<Value> {
    let mut metadata = members(fields.remove("metadata").map_or("null", RawValue::get))?;
    metadata.remove("managedFields");
    let mut object = serde_json::to_value(fields)?;
    object["metadata"] = serde_json::to_value(metadata)?;
    Ok(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::core::WatchEvent;
    use serde_json::json;

    /// Valid JSON that does not fit into a [`Value`].
    const UNREADABLE: &str = "1e999";

    #[test]
    fn watch_reads_only_the_used_part_of_managed_fields() -> serde_json::Result<()> {
        let managed =
            json!({ "fieldsV1": { "f:spec": { "f:nodeName": { "": 7 }, "f:other": 7 } } });
        let pod = json!({ "metadata": { "managedFields": [managed] } });
        let line = format!(r#"{{"type":"ADDED","object":{pod}}}"#).replace('7', UNREADABLE);
        let WatchEvent::<Decoded<Pod>>::Added(pod) = serde_json::from_str(&line)? else {
            panic!("another event");
        };
        assert_eq!(pod.fields.as_ref().map(crate::affinity::names_its_node), Ok(true));
        Ok(())
    }

    #[test]
    fn untyped_list_loses_only_the_item_that_cannot_be_parsed() -> serde_json::Result<()> {
        let managed = json!({ "metadata": { "name": "a", "managedFields": [7] }, "spec": 1 });
        let broken = json!({ "metadata": { "name": "b" }, "spec": 7 });
        let list = json!({ "items": [broken, managed] }).to_string().replace('7', UNREADABLE);
        let expected = json!([{ "metadata": { "name": "a" }, "spec": 1 }]);
        assert_eq!(parse_untyped(&list)?["items"], expected);
        Ok(())
    }
}
