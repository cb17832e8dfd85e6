//! Canaries are I/O probes on the node that the demo cuts off. One commits through the node's
//! PostgreSQL, and one reads the block device with `O_DIRECT`. Their journals show whether any I/O
//! succeeds after the fence, and whether I/O fails or hangs.

use crate::journal::{self, Journal};
use anyhow::{Context as _, Result};
use nix::libc::O_DIRECT;
use std::fs::OpenOptions;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;
use tokio_postgres::NoTls;
use types::{BufMut, Instant};

/// The statement that creates the table. Run it once before the canary starts.
pub const TABLE: &str = "create table canary (seq bigint primary key)";

/// The interval between a canary's attempts.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(10);
/// The delay after a failed attempt.
const ERROR_BACKOFF: Duration = Duration::from_millis(100);
const BLOCK: usize = 4096;

/// The kind of canary, and its arguments.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Canary {
    /// Commits rows through a Unix socket of PostgreSQL.
    Commit {
        /// Directory of the socket.
        #[arg(long)]
        socket_dir: PathBuf,
        /// File in which to record the results.
        #[arg(long)]
        journal: PathBuf,
    },
    /// Reads blocks of a device with O_DIRECT.
    Read {
        /// The block device.
        #[arg(long)]
        device: PathBuf,
        /// File in which to record the results.
        #[arg(long)]
        journal: PathBuf,
    },
}

/// Runs a canary until it is killed.
///
/// # Errors
/// If its own journal fails, or the device is not there at the start.
pub async fn run(canary: Canary) -> Result<()> {
    match canary {
        Canary::Commit { socket_dir, journal } => commit(&socket_dir, &journal).await,
        Canary::Read { device, journal } => {
            tokio::task::spawn_blocking(move || read(&device, &journal)).await?
        }
    }
}

async fn commit(socket_dir: &Path, journal: &Path) -> Result<()> {
    let mut journal = Journal::open(journal)?;
    let mut config = tokio_postgres::Config::new();
    config.host_path(socket_dir).user("postgres").dbname("postgres").application_name("canary");
    let mut seq: i64 = 0;
    loop {
        let (client, connection) = match config.connect(NoTls).await {
            Ok(connected) => connected,
            Err(error) => {
                journal.note(&format!("error connecting: {error}"))?;
                tokio::time::sleep(ERROR_BACKOFF).await;
                continue;
            }
        };
        tokio::spawn(connection);
        loop {
            seq += 1;
            match client.execute("insert into canary values ($1)", &[&seq]).await {
                Ok(_) => journal.note(&format!("success {seq}"))?,
                Err(error) => {
                    journal.note(&format!("error committing {seq}: {error}"))?;
                    break;
                }
            }
            tokio::time::sleep(ATTEMPT_INTERVAL).await;
        }
        tokio::time::sleep(ERROR_BACKOFF).await;
    }
}

fn read(device: &Path, journal: &Path) -> Result<()> {
    let mut journal = Journal::open(journal)?;
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(O_DIRECT)
        .open(device)
        .with_context(|| format!("opening {}", device.display()))?;
    let name = device.file_name().context("a device has a name")?;
    let sectors = std::fs::read_to_string(Path::new("/sys/block").join(name).join("size"))
        .with_context(|| format!("size of {}", device.display()))?;
    let blocks = sectors.trim().parse::<u64>()? * 512 / BLOCK as u64;
    let mut buffer = BufMut::with_len(BLOCK);
    let mut at: u64 = 1;
    loop {
        // This stride visits every block, because 2654435761 is a prime larger than the block
        // count.
        at = (at + 2_654_435_761) % blocks.max(1);
        match file.read_exact_at(buffer.as_mut_slice(), at * BLOCK as u64) {
            Ok(()) => {
                journal.note("success")?;
                sleep(ATTEMPT_INTERVAL);
            }
            Err(error) => {
                journal.note(&format!("error reading block {at}: {error}"))?;
                sleep(ERROR_BACKOFF);
            }
        }
    }
}

/// The results that a canary recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CanaryLog {
    /// Times of its successes.
    pub successes: Vec<Instant>,
    /// Times and messages of its errors.
    pub errors: Vec<(Instant, String)>,
}

impl CanaryLog {
    /// Reads a canary's journal.
    ///
    /// # Errors
    /// If it cannot be read or understood.
    pub fn read(path: &Path) -> Result<Self> {
        Ok(Self::of(journal::read(path)?))
    }

    fn of(entries: Vec<journal::Entry>) -> Self {
        let mut log = Self::default();
        for entry in entries {
            if entry.text.starts_with("success") {
                log.successes.push(entry.at);
            } else {
                log.errors.push((entry.at, entry.text));
            }
        }
        log
    }

    /// How many successes are later than `time`.
    #[must_use]
    pub fn successes_after(&self, time: Instant) -> u64 {
        self.successes.iter().filter(|at| **at > time).count() as u64
    }

    /// The first error later than `time`.
    #[must_use]
    pub fn first_error_after(&self, time: Instant) -> Option<&(Instant, String)> {
        self.errors.iter().find(|(at, _)| *at > time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::Entry;

    #[test]
    fn a_success_after_the_fence_is_seen() {
        let entry = |at, text: &str| Entry { at: Instant(at), text: text.into() };
        let log = CanaryLog::of(vec![
            entry(1, "success 1"),
            entry(5, "success 2"),
            entry(7, "error committing 3: closed"),
        ]);
        assert_eq!(log.successes_after(Instant(4)), 1);
        assert_eq!(log.successes_after(Instant(5)), 0);
        assert_eq!(log.first_error_after(Instant(2)).map(|(at, _)| at.0), Some(7));
        assert_eq!(log.first_error_after(Instant(7)), None);
    }
}
