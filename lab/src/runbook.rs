//! The commands of docs/recovery.md and docs/backup.md, for tests that run them as they are written.

use anyhow::{Context as _, Result, ensure};
use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};

const DOCUMENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");

/// The `sh` block number `index`, counted from 0, under the heading `section`.
///
/// # Errors
/// If there is no such block.
pub fn block(section: &str, index: usize) -> Result<String> {
    let read = |name| fs::read_to_string(format!("{DOCUMENTS}/{name}")).context(name);
    let runbook = read("recovery.md")? + &read("backup.md")?;
    let text = runbook.split("\n## ").find(|text| text.lines().next() == Some(section));
    let block = text.and_then(|text| text.split("```sh\n").nth(index + 1)?.split("```").next());
    Ok(block.with_context(|| format!("the runbook has no block {index} in {section:?}"))?.into())
}

/// Runs [`block`] in a shell, after the shell commands in `setup`, and answers one question with
/// "yes". Returns standard output and standard error together.
///
/// # Errors
/// If a command fails. The error includes the output.
pub fn run(setup: &str, section: &str, index: usize) -> Result<String> {
    let script = format!("exec 2>&1\n{setup}\n{}", block(section, index)?);
    let mut shell = Command::new("bash");
    shell.args(["-euo", "pipefail", "-c", &script]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = shell.spawn().context("starting bash")?;
    // A block that asks nothing may have ended already.
    let _ = child.stdin.take().context("no standard input")?.write_all(b"yes\n");
    let output = child.wait_with_output()?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "block {index} of {section:?} failed:\n{printed}");
    Ok(printed)
}
