//! Removes the lab of a command or test that was killed before it could clean up. A guard process
//! reads from a pipe, which the kernel closes however the command exits.

use crate::daemons::{HOLDFAST_LAB, programs};
use crate::down::down_one;
use anyhow::{Context as _, Result};
use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// While this exists, the lab in its directory is removed if this process dies.
pub struct Guard {
    process: Child,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Arguments {
    dir: PathBuf,
}

impl Guard {
    /// Guards the lab that is or will be in `dir`.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn of(dir: &Path) -> Result<Self> {
        let program = programs()?.join(HOLDFAST_LAB);
        let process = Command::new(&program)
            .arg("guard")
            .arg(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // A signal to the command's process group must not kill the guard.
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot start {}", program.display()))?;
        Ok(Self { process })
    }
}

impl Drop for Guard {
    /// Cancels the guard: the command has removed its lab, or wants to keep it.
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Waits for end of file on standard input, then removes the lab.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    io::stdin().read_to_end(&mut Vec::new()).context("waiting for the command to end")?;
    down_one(&arguments.dir)
}
