//! The host's side of an emulated machine: the scripts that build and boot it, and its console.

use crate::SOURCE;
use crate::case::{Disk, System};
use crate::error::Error;
use crate::round::{self, Round};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{panic, thread};

/// What the machine has reported.
#[derive(Debug, Default)]
pub struct Console {
    /// The release of its kernel.
    pub kernel: String,
    pub rounds: Vec<Round>,
    /// Whether every step has succeeded, including the checks after the last round.
    finished: bool,
}

impl Console {
    fn parse(text: &str) -> Result<Self, Error> {
        let mut console = Self::default();
        for line in text.lines() {
            if line.starts_with(round::PREFIX) {
                console.rounds.push(line.parse()?);
            } else if let Some(release) = line.strip_prefix("kernel ") {
                release.clone_into(&mut console.kernel);
            } else if line == "finished" {
                console.finished = true;
            }
        }
        Ok(console)
    }
}

/// Boots a new machine for each of `disks`, so that no count depends on what was measured before it.
/// The machines run at the same time, and their consoles are returned in the order of `disks`.
pub fn run_all(
    system: System,
    disks: &[Disk],
    load: &Path,
    programs: &[PathBuf],
) -> Result<Vec<Console>, Error> {
    thread::scope(|scope| {
        let mut machines = Vec::new();
        for &disk in disks {
            machines.push(scope.spawn(move || run(system, disk, load, programs)));
        }
        let results = machines.into_iter().map(|machine| machine.join());
        results
            .map(|result| result.unwrap_or_else(|payload| panic::resume_unwind(payload)))
            .collect()
    })
}

fn run(system: System, disk: Disk, load: &Path, programs: &[PathBuf]) -> Result<Console, Error> {
    let setup = match system {
        System::Baseline | System::This => "holdfast".to_owned(),
        other => other.to_string(),
    };
    let output = Command::new(Path::new(SOURCE).join("boot"))
        .args([setup, disk.to_string()])
        .arg(load)
        .args(programs)
        .stderr(Stdio::inherit())
        .output()
        .map_err(Error::io("starting tests/instructions/boot"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let console = Console::parse(&text)?;
    if !output.status.success() || !console.finished {
        return Err(Error::MachineFailed { system, disk, console: text });
    }
    Ok(console)
}

/// Builds the last release in the lab profile, and returns the directory of its programs.
pub fn build_baseline() -> Result<PathBuf, Error> {
    eprintln!("waiting for the build of the last release");
    let output = Command::new(Path::new(SOURCE).join("../../scripts/baseline"))
        .arg("lab")
        .stderr(Stdio::inherit())
        .output()
        .map_err(Error::io("starting scripts/baseline"))?;
    if !output.status.success() {
        return Err(Error::BaselineFailed);
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn console_is_read_between_the_messages_of_other_programs() {
        let text = "kernel 7.3.1\r\nWARN no leader\r\nround read-32 384 900 910\r\n";
        let console = Console::parse(text).unwrap();
        assert_eq!(console.kernel, "7.3.1");
        assert_eq!(console.rounds.len(), 1);
        assert!(!console.finished);
        assert!(Console::parse(&format!("{text}finished\r\n")).unwrap().finished);
    }
}
