//! Passphrases of encrypted volumes come from files: a command line is there for everybody to read.

use anyhow::{Context as _, Result, ensure};
use client::api::Passphrases;
use std::fs::File;
use std::io::{self, BufRead as _, Read as _};
use std::path::{Path, PathBuf};

/// Bytes that are read at most: more than any passphrase, so that a node refuses what was cut.
const LONGEST: u64 = 4096;

/// Where the passphrases of a volume are.
#[derive(Clone, Debug, clap::Args)]
pub struct KeyFiles {
    /// The volume is encrypted, and its passphrase (16 to 1024 bytes) is in this file; "-": a line of standard input.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// The passphrase that the volume or its source had so far, which that of --key-file replaces; "-": the next line.
    #[arg(long, value_name = "FILE", requires = "key_file")]
    previous_key_file: Option<PathBuf>,
}

impl KeyFiles {
    /// `None` without `--key-file`.
    ///
    /// # Errors
    /// If a file cannot be read, or is empty.
    pub fn read(&self) -> Result<Option<Passphrases>> {
        let Some(current) = self.key_file.as_deref().map(read).transpose()? else {
            return Ok(None);
        };
        let previous = self.previous_key_file.as_deref().map(read).transpose()?;
        Ok(Some(Passphrases { current, previous: previous.unwrap_or_default() }))
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = if path == "-" {
        let tethered = std::env::args_os().any(|word| word == "--tethered");
        ensure!(
            !tethered,
            "`kubectl holdfast` passes on no input: use `kubectl exec -i`, as in docs/security.md"
        );
        io::stdin().lock().take(LONGEST).read_until(b'\n', &mut bytes)
    } else {
        File::open(path).and_then(|file| file.take(LONGEST).read_to_end(&mut bytes))
    };
    // Without its name, in case somebody gave the passphrase in its place.
    ensure!(read.context("reading a key file")? > 0, "a key file is empty");
    Ok(bytes)
}
