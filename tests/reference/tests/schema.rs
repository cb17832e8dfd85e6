//! Describes the limits in a JSON schema, for the chart's values and the custom resources.

use reference::code_list;
use serde_json::Value;

/// The text of a string without its quotes, or the JSON of any other value.
pub fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

pub fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// The type of the values that `schema` accepts, or the values themselves.
pub fn accepted(schema: &Value) -> String {
    if let Some(values) = schema["enum"].as_array() {
        return format!("one of {}", code_list(values.iter().map(plain)));
    }
    let kind = match schema["type"].as_str().unwrap() {
        "array" if schema["items"]["type"] == "string" => "list of strings",
        "array" => "list",
        other => other,
    };
    match (schema["minimum"].as_f64(), schema["maximum"].as_f64()) {
        (Some(least), Some(most)) => format!("{kind} from {least} to {most}"),
        (Some(least), None) if least > 0.0 => format!("{kind}, at least {least}"),
        _ => kind.to_owned(),
    }
}
