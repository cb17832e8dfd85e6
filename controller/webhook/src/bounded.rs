//! Decodes the object of an AdmissionReview in bounded memory.
//!
//! Any pod can call the webhook, and a decoded JSON value takes up to a thousand times the bytes of its
//! text. So the fields that no webhook uses are skipped, and the others are measured while still text.

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

/// The most text in the used fields. Kubernetes allows 256 KiB of annotations.
const MAX_BYTES: usize = 384 << 10;
/// The most values in the used fields. A claim takes four.
const MAX_VALUES: usize = 2048;

type Text = Option<Box<RawValue>>;

/// The used fields of a Pod or an Eviction.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct Object {
    metadata: Metadata,
    spec: Spec,
    delete_options: Text,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    name: Text,
    generate_name: Text,
    namespace: Text,
    labels: Text,
    annotations: Text,
    owner_references: Text,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    affinity: Text,
    node_name: Text,
    node_selector: Text,
    scheduling_gates: Text,
    tolerations: Text,
    volumes: Text,
}

/// The used fields of an object, as JSON text. It is empty if they exceed a limit.
#[derive(Debug, Default)]
pub struct BoundedObject(Option<Vec<u8>>);

impl<'de> Deserialize<'de> for BoundedObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let object = Object::deserialize(deserializer)?;
        let json = serde_json::to_vec(&object).map_err(D::Error::custom)?;
        let values = count_values(&json);
        if json.len() > MAX_BYTES || values > MAX_VALUES {
            tracing::warn!(bytes = json.len(), values, "an object is too large to be reviewed");
            return Ok(Self(None));
        }
        Ok(Self(Some(json)))
    }
}

impl BoundedObject {
    /// `None` if the object is too large or malformed. The result is much larger than the text, so do
    /// not keep it while waiting.
    pub fn decode<K: DeserializeOwned>(&self) -> Option<K> {
        serde_json::from_slice(self.0.as_ref()?)
            .inspect_err(|error| tracing::warn!(%error, "cannot parse the object of a review"))
            .ok()
    }
}

/// An upper bound on the values nested in valid `json`: each follows a comma or an opening bracket.
fn count_values(json: &[u8]) -> usize {
    let mut count = 0;
    let mut is_in_string = false;
    let mut is_escaped = false;
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            b',' | b'[' | b'{' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn only_used_fields_are_decoded_and_only_within_the_limits() -> serde_json::Result<()> {
        let many = vec![json!({ "name": "a" }); MAX_VALUES];
        for (annotation, spec, is_decoded) in [
            (String::new(), json!({ "containers": many }), true),
            (json!(many).to_string(), json!({}), true),
            ("\"".to_owned(), json!({ "volumes": many }), false),
            ("a".repeat(MAX_BYTES), json!({}), false),
        ] {
            let pod = json!({ "metadata": { "annotations": { "a": annotation } }, "spec": spec });
            let object: BoundedObject = serde_json::from_str(&pod.to_string())?;
            let decoded: Value = object.decode().unwrap_or_default();
            assert_eq!(decoded["metadata"]["annotations"]["a"] == annotation, is_decoded);
            assert!(decoded["spec"]["containers"].is_null());
        }
        Ok(())
    }
}
