//! Reads the metadata of an object of any kind.

use jiff::Timestamp;
use kube_core::{Resource, ResourceExt as _};

/// Empty if the object has no name yet.
pub fn name(object: &impl Resource) -> &str {
    object.meta().name.as_deref().unwrap_or_default()
}

/// Empty for a cluster-scoped object.
pub fn namespace(object: &impl Resource) -> &str {
    object.meta().namespace.as_deref().unwrap_or_default()
}

/// `namespace/name`, or the name of a cluster-scoped object.
pub fn full_name(object: &impl Resource) -> String {
    match namespace(object) {
        "" => name(object).to_owned(),
        namespace => format!("{namespace}/{}", name(object)),
    }
}

/// Empty if the object is not stored yet.
pub fn uid(object: &impl Resource) -> &str {
    object.meta().uid.as_deref().unwrap_or_default()
}

/// The Unix epoch if the object is not stored yet.
pub fn created(object: &impl Resource) -> Timestamp {
    object.creation_timestamp().map(|time| time.0).unwrap_or_default()
}

pub fn annotation<'o>(object: &'o impl Resource, key: &str) -> Option<&'o str> {
    object.annotations().get(key).map(String::as_str)
}

pub fn label<'o>(object: &'o impl Resource, key: &str) -> Option<&'o str> {
    object.labels().get(key).map(String::as_str)
}
