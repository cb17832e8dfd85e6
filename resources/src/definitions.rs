//! Generates the CustomResourceDefinitions.

use crate::listing::BackupListing;
use crate::restore::{BackupRestore, BackupSource};
use crate::schedule::{BackupSchedule, SnapshotSchedule};
use crate::target::BackupTarget;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSONSchemaProps, JSONSchemaPropsOrArray,
};
use kube_core::CustomResourceExt as _;

/// The name of a schedule becomes a part of the names of its snapshots.
const MAX_SCHEDULE_NAME: i64 = 63;

/// The definitions of all of Holdfast's kinds, as the chart has them in `files/definitions.json`.
pub fn definitions() -> Vec<CustomResourceDefinition> {
    let mut all = vec![
        BackupTarget::crd(),
        with_short_name(BackupSchedule::crd()),
        with_short_name(SnapshotSchedule::crd()),
        BackupSource::crd(),
        BackupRestore::crd(),
        BackupListing::crd(),
    ];
    for schema in all.iter_mut().flat_map(schemas) {
        normalize(schema);
    }
    all
}

fn schemas(
    definition: &mut CustomResourceDefinition,
) -> impl Iterator<Item = &mut JSONSchemaProps> {
    let versions = definition.spec.versions.iter_mut();
    versions.filter_map(|version| version.schema.as_mut()?.open_api_v3_schema.as_mut())
}

fn with_short_name(mut definition: CustomResourceDefinition) -> CustomResourceDefinition {
    let name = JSONSchemaProps {
        type_: Some("string".into()),
        max_length: Some(MAX_SCHEDULE_NAME),
        ..JSONSchemaProps::default()
    };
    let metadata = JSONSchemaProps {
        type_: Some("object".into()),
        properties: Some([("name".into(), name)].into()),
        ..JSONSchemaProps::default()
    };
    for schema in schemas(&mut definition) {
        schema.properties.get_or_insert_default().insert("metadata".into(), metadata.clone());
    }
    definition
}

/// Removes what describes the Rust types and not the API.
fn normalize(schema: &mut JSONSchemaProps) {
    // The API server drops a null unless the field is nullable. If it were stored, a retention
    // of `{keepLast: null}` would pass for one that has a rule.
    schema.nullable = None;
    // The API server would write a default into users' objects.
    schema.default = None;
    // Kubernetes warns about formats such as `uint64`.
    schema.format = None;
    schema.title = None;
    if let Some(description) = &mut schema.description {
        *description = description.replace('\n', " ");
    }
    for (_, property) in schema.properties.iter_mut().flatten() {
        normalize(property);
    }
    if let Some(JSONSchemaPropsOrArray::Schema(item)) = &mut schema.items {
        normalize(item);
    }
}
