//! Builds the objects of unit tests.

use serde::de::DeserializeOwned;
use serde_json::Value;

/// Decodes `json` as the API server would have sent it.
#[track_caller]
pub fn parse<T: DeserializeOwned>(json: Value) -> T {
    serde_json::from_value(json).expect("the test's object is valid")
}
