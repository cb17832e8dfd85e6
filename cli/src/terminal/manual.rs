//! Generates shell completion scripts and man pages from the command definitions.

use crate::terminal::output::Output;
use anyhow::{Context as _, Result};
use clap::Command;
use clap_complete::Shell;
use std::path::Path;

/// Prints the script that completes `command` in `shell`.
///
/// # Errors
/// If standard output is closed.
pub fn completion(mut command: Command, shell: Shell, output: Output) -> Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "holdfast", &mut script);
    output.line(String::from_utf8(script)?.trim_end())
}

/// Writes a man page for `command` and for each of its subcommands.
///
/// # Errors
/// If `directory` cannot be created or written.
pub fn pages(command: Command, directory: &Path) -> Result<()> {
    std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(command, directory))
        .with_context(|| format!("writing man pages into {}", directory.display()))
}
