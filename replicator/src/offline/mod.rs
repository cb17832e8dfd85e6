//! `replicator pool show`, `verify` and `export`: read a pool without a daemon, a cluster or a
//! configuration. They must never write to the pool.

mod error;
mod export;
mod listing;
mod scan;
mod show;
mod verify;

pub use error::OfflineError;

use clap::{Args, Subcommand};
use std::io::Write as _;
use std::path::PathBuf;
use store::OfflinePool;

#[derive(Debug, Args)]
pub struct Common {
    /// The device or file. It is opened read-only, and must not be in use
    #[arg(long, value_name = "PATH")]
    pool: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Subcommand)]
pub enum Tool {
    /// Show what a device holds, and list the volumes and snapshots of a pool
    #[command(alias = "list")]
    Show(Common),
    /// Check all volumes and snapshots of a pool against their checksums
    ///
    /// Exits with status 1 if anything is damaged. Encrypted volumes need no passphrase.
    Verify(Common),
    /// Write a volume or snapshot to a sparse raw image
    Export {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        export: export::Export,
    },
}

impl Common {
    fn print(
        &self,
        report: &(impl serde::Serialize + std::fmt::Display),
    ) -> Result<(), OfflineError> {
        let mut out = std::io::stdout().lock();
        let printed = if self.json {
            serde_json::to_writer_pretty(&mut out, report)
                .map_err(Into::into)
                .and_then(|()| writeln!(out))
        } else {
            write!(out, "{report}")
        };
        printed.map_err(|source| OfflineError::File { path: "/dev/stdout".into(), source })
    }
}

impl Tool {
    /// Runs the tool and prints its report.
    ///
    /// # Errors
    /// See [`OfflineError`]. No output file is left behind.
    pub fn run(&self) -> Result<(), OfflineError> {
        let (Self::Show(common) | Self::Verify(common) | Self::Export { common, .. }) = self;
        let file = data::open_read_only(&common.pool)?;
        let mut disk = data::Disk(&file);
        let opened = OfflinePool::open(&mut disk);
        let refused = |source| data::PoolError::Open { path: common.pool.clone(), source };
        match self {
            Self::Show(_) => common.print(&show::Report::of(opened).map_err(refused)?),
            Self::Verify(_) => {
                let report = verify::Report::of(&mut opened.map_err(refused)?);
                common.print(&report)?;
                if report.intact { Ok(()) } else { Err(OfflineError::NotIntact) }
            }
            Self::Export { export, .. } => {
                common.print(&export.run(&mut opened.map_err(refused)?)?)
            }
        }
    }
}
