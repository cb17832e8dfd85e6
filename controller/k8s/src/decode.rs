//! Decodes each Kubernetes object by itself: either all but `managedFields`, or only the used fields.
//!
//! The API server stores objects that our decoders reject: a tenant chooses the shape of
//! `managedFields`, and a later Kubernetes may change a type. Such an object must not fail the list or
//! the watch that contains it. Fields that are left out are skipped without being interpreted.

use core::fmt::Debug;
use core::marker::PhantomData;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::Resource;
use kube::core::{DynamicResourceScope, ObjectMeta};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The fields that the API server validates in every object.
const IDENTITY: [&str; 5] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "metadata.resourceVersion",
    "metadata.finalizers",
];

/// A kind of which only some fields are decoded. All others are absent.
pub trait UsedFields: DeserializeOwned + Clone + Debug + Send + 'static {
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
    const PATHS: &[&str] =
        &["metadata.labels", "spec.taints", "spec.unschedulable", "status.addresses"];
}

impl UsedFields for PersistentVolume {
    const PATHS: &[&str] = &["metadata.annotations", "metadata.labels", "spec", "status.phase"];
}

impl UsedFields for PersistentVolumeClaim {
    const PATHS: &[&str] = &["metadata.annotations", "spec.storageClassName"];
}

impl UsedFields for CertificateSigningRequest {
    const PATHS: &[&str] =
        &["spec.extra", "spec.username", "status.certificate", "status.conditions.type"];
}

/// Any object, of which only the metadata are read.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Header {
    metadata: ObjectMeta,
}

impl UsedFields for Header {
    const PATHS: &[&str] = &[];
}

/// The name, namespace, UID and version of an object of kind `K`.
pub type Identity<K> = Decoded<K, Header>;

/// The identity of an object of kind `K`, with the [`UsedFields`] of `F` or the reason why they cannot
/// be decoded.
#[derive(Clone, Debug)]
pub struct Decoded<K, F = K> {
    identity: ObjectMeta,
    pub(crate) fields: Result<F, Undecodable>,
    kind: PhantomData<K>,
}

/// What is known of an object whose fields cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Undecodable {
    pub(crate) error: String,
    /// The node of a pod, or else empty.
    pub(crate) node: String,
}

impl Undecodable {
    fn new(object: &RawValue, error: &serde_json::Error) -> Self {
        let bound = select(object, &["spec.nodeName"]).unwrap_or_default();
        let pod: Option<Pod> = serde_json::from_value(bound).ok();
        let node = pod.and_then(|pod| pod.spec?.node_name).unwrap_or_default();
        Self { error: error.to_string(), node }
    }
}

impl<K> Decoded<K> {
    /// Logs a warning if the fields cannot be decoded.
    pub fn or_warn(&self) -> Option<&K> {
        if let Err(Undecodable { error, .. }) = &self.fields {
            warn_of_skipped(&self.identity, error);
        }
        self.fields.as_ref().ok()
    }

    /// For a call about this object alone.
    pub(crate) fn required(self) -> serde_json::Result<K> {
        self.fields.map_err(|undecodable| serde_json::Error::custom(undecodable.error))
    }
}

impl<'de, K, F: UsedFields> Deserialize<'de> for Decoded<K, F> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = Box::<RawValue>::deserialize(deserializer)?;
        let identity = identity(&raw).map_err(D::Error::custom)?;
        let fields = select(&raw, &[&IDENTITY, F::PATHS].concat()).and_then(serde_json::from_value);
        let fields = fields.map_err(|error| Undecodable::new(&raw, &error));
        Ok(Self { identity, fields, kind: PhantomData })
    }
}

impl<K: Resource, F> Resource for Decoded<K, F> {
    type DynamicType = K::DynamicType;
    type Scope = DynamicResourceScope;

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

fn identity(object: &RawValue) -> serde_json::Result<ObjectMeta> {
    Ok(Header::deserialize(select(object, &IDENTITY)?).unwrap_or_default().metadata)
}

fn warn_of_skipped(identity: &ObjectMeta, error: &str) {
    let ObjectMeta { namespace, name, .. } = identity;
    tracing::warn!(namespace, name, error, "skipped an object that cannot be decoded");
}

/// Decodes an object, without interpreting its `managedFields`.
pub fn object<K: DeserializeOwned>(json: &str) -> serde_json::Result<K> {
    serde_json::from_value(without_managed_fields(json)?)
}

/// Decodes each [`object`] of a list. One that cannot be decoded is skipped with a warning.
pub fn list<K: DeserializeOwned>(json: &str) -> serde_json::Result<Vec<K>> {
    let mut objects = Vec::new();
    for raw in items::<&RawValue>(json)? {
        match object(raw.get()) {
            Ok(object) => objects.push(object),
            Err(error) => warn_of_skipped(&identity(raw)?, &error.to_string()),
        }
    }
    Ok(objects)
}

/// Like [`list`], but fails with the name of the first object that cannot be decoded.
pub fn whole_list<K: DeserializeOwned>(json: &str) -> serde_json::Result<Vec<K>> {
    let mut objects = Vec::new();
    for raw in items::<&RawValue>(json)? {
        let name = identity(raw)?.name.unwrap_or_default();
        let explain =
            |error| serde::de::Error::custom(format!("correct or delete {name:?}: {error}"));
        objects.push(object(raw.get()).map_err(explain)?);
    }
    Ok(objects)
}

/// The items of a list.
pub fn items<'json, T: Deserialize<'json>>(json: &'json str) -> serde_json::Result<Vec<T>> {
    #[derive(Deserialize)]
    struct List<T> {
        items: Option<Vec<T>>,
    }
    let list: List<T> = serde_json::from_str(json)?;
    Ok(list.items.unwrap_or_default())
}

fn without_managed_fields(json: &str) -> serde_json::Result<Value> {
    #[derive(Serialize)]
    struct Object<'json> {
        metadata: BTreeMap<String, &'json RawValue>,
        #[serde(flatten)]
        others: BTreeMap<String, &'json RawValue>,
    }
    let mut others = members(json)?;
    let mut metadata = members(others.remove("metadata").map_or("null", RawValue::get))?;
    metadata.remove("managedFields");
    serde_json::to_value(Object { metadata, others })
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
    fn list_loses_only_the_item_that_cannot_be_parsed() -> serde_json::Result<()> {
        let managed = json!({ "metadata": { "name": "a", "managedFields": [7] } });
        let broken = json!({ "metadata": { "name": "b" }, "spec": 7 });
        let mistyped = json!({ "metadata": { "name": "c" }, "spec": 1 });
        let json = json!({ "items": [broken, managed, mistyped] }).to_string();
        let json = json.replace('7', UNREADABLE);
        assert!(whole_list::<Pod>(&json).is_err());
        let pods: Vec<Pod> = list(&json)?;
        assert_eq!(pods.len(), 1);
        assert_eq!(pods[0].metadata.name.as_deref(), Some("a"));
        Ok(())
    }
}
