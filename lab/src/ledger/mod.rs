//! The ledger detects lost commits. A client outside the nodes inserts numbered rows, and durably
//! records which were sent and which were acknowledged. The database must later agree with that
//! record.

mod client;
mod verdict;

pub use client::{Arguments, run};
pub use verdict::{Row, Verdict, acknowledged, audit, compare, sent};

use anyhow::{Context as _, Result};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The statement that creates the table. Run it once before the client starts.
pub const TABLE: &str =
    "create table ledger (client integer, seq bigint, primary key (client, seq))";

/// Files of the ledger in its directory.
#[derive(Clone, Debug)]
pub struct Files {
    dir: PathBuf,
}

impl Files {
    /// The ledger that is kept in `dir`.
    #[must_use]
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_path_buf() }
    }

    /// The file with the database's current `IP:PORT`. It is replaced atomically when the database
    /// moves.
    #[must_use]
    pub fn target(&self) -> PathBuf {
        self.dir.join("target")
    }

    /// The journal of a client's rows, written before each is sent: `CLIENT SEQ`.
    #[must_use]
    pub fn sent(&self, client: u32) -> PathBuf {
        self.dir.join(format!("client{client}.sent"))
    }

    /// The journal of a client's acknowledged rows, synced after each: `CLIENT SEQ ADDRESS`.
    #[must_use]
    pub fn acknowledged(&self, client: u32) -> PathBuf {
        self.dir.join(format!("client{client}.acknowledged"))
    }

    /// Successful connections of all clients: `CLIENT ADDRESS`.
    #[must_use]
    pub fn connections(&self) -> PathBuf {
        self.dir.join("connections")
    }

    /// Points the clients at `address`.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set_target(&self, address: SocketAddr) -> Result<()> {
        let fresh = self.dir.join("target.new");
        fs::write(&fresh, address.to_string())
            .and_then(|()| fs::rename(&fresh, self.target()))
            .with_context(|| format!("writing {}", self.target().display()))
    }
}
