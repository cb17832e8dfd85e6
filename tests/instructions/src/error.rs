//! Why a measurement has failed, and what to do about it.

use crate::case::{Case, Disk, System};
use std::path::{Path, PathBuf};
use std::{fs, io};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{action}: {source}")]
    Io { action: String, source: io::Error },
    #[error("{} not found: build it with `make programs`, or name another directory", .0.display())]
    ProgramMissing(PathBuf),
    #[error(
        "scripts/baseline has failed (see above); fix that, or leave `baseline` out of --systems"
    )]
    BaselineFailed,
    #[error("the machine with {system} on {disk} disks did not finish. Its console:\n{console}")]
    MachineFailed { system: System, disk: Disk, console: String },
    #[error("the block at byte {offset} does not contain what was last written to it")]
    WrongData { offset: u64 },
    #[error(
        "{case}: only {usable} rounds ran without idle time, and the clock of an idle machine counts no \
         instructions; find the timer that the requests wait for"
    )]
    Idle { case: Case, usable: usize },
    #[error("cannot read the line {line:?}; expected: {expected}")]
    Malformed { line: String, expected: &'static str },
    #[error("{0} has no recorded count; run `make instructions OPTIONS=--record`")]
    NotRecorded(Case),
    #[error("--check compares the counts of this build; add `this` to --systems")]
    NothingToCheck,
    #[error(
        "{0} of the counts rose by 5 % or more. If that is intended, or comes from a new kernel, run \
         `make instructions OPTIONS=--record` and commit the result"
    )]
    Risen(usize),
    #[error("{} lacks the two comments around the table of instructions; restore them", .0.display())]
    MarkersMissing(PathBuf),
}

impl Error {
    /// For `map_err`. It allocates only if there is an error, so the load may use it.
    pub fn io(action: &str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action: action.to_owned(), source }
    }
}

pub fn read(file: &Path) -> Result<String, Error> {
    fs::read_to_string(file).map_err(Error::io(&format!("reading {}", file.display())))
}

pub fn write(file: &Path, text: &str) -> Result<(), Error> {
    fs::write(file, text).map_err(Error::io(&format!("writing {}", file.display())))
}
