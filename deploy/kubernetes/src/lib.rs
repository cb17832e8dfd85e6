//! Renders the chart in this directory with Helm, for its tests.
#![forbid(unsafe_code)]

use std::process::Command;

/// Returns the one-file manifest. `arguments` are those of `helm template`, separated by spaces.
///
/// # Errors
/// Helm's message.
pub fn generate(arguments: &str) -> Result<String, String> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/generate");
    let output = Command::new(script).args(arguments.split_whitespace()).output();
    let output = output.map_err(|error| format!("{script}: {error}"))?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
