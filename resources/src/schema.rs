//! What the schemas and encodings of several kinds share.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// The pattern of an object's name.
pub const NAME: &str = "^[a-z0-9][-.a-z0-9]*$";

/// The schema of every status. The API server must keep the fields of the other release during an
/// upgrade or a rollback, whichever definition is installed.
#[derive(JsonSchema)]
#[schemars(description = "", extend("x-kubernetes-preserve-unknown-fields" = true))]
pub struct AnyFields {}

/// Unlike Kubernetes' own schema of a label selector, this one refuses unknown operators.
pub fn label_selector(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "properties": {
            "matchLabels": {
                "description": "Labels that an object must all have.",
                "type": "object",
                "additionalProperties": { "type": "string" },
            },
            "matchExpressions": {
                "description": "Requirements that an object's labels must all meet.",
                "type": "array",
                "items": {
                    "type": "object",
                    "required": ["key", "operator"],
                    "properties": {
                        "key": { "description": "The key of the label.", "type": "string" },
                        "operator": {
                            "description": "How the label is tested.",
                            "type": "string",
                            "enum": ["In", "NotIn", "Exists", "DoesNotExist"],
                        },
                        "values": {
                            "description": "The values for `In` and `NotIn`.",
                            "type": "array",
                            "items": { "type": "string" },
                        },
                    },
                },
            },
        },
    })
}

pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Decodes a field of a status, and gives the default for what this release does not understand. After
/// a rollback, a state or step of the later release must not hide the whole object.
pub fn or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: DeserializeOwned + Default,
{
    let value = Value::deserialize(deserializer)?;
    Ok(T::deserialize(value).unwrap_or_default())
}
