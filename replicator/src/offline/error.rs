//! Errors of the offline tools.

use std::io;
use std::path::PathBuf;
use thiserror::Error;

/// Why an offline tool failed. Offsets are in bytes from the start of the volume.
#[derive(Debug, Error)]
pub enum OfflineError {
    #[error(transparent)]
    Pool(#[from] data::PoolError),
    #[error("{path}: {source}")]
    File { path: PathBuf, source: io::Error },
    #[error("--output: {path} exists and is never overwritten; remove it or name a new file")]
    Exists { path: PathBuf },
    #[error("this pool has no {wanted}; `replicator pool show` lists its volumes and snapshots")]
    NotFound { wanted: String },
    #[error("{wanted} is ambiguous; name one of these with --volume or --snapshot: {ids}")]
    Ambiguous { wanted: String, ids: String },
    #[error(
        "the volume is encrypted; give its passphrase with --key-file, or export it undecrypted with --ciphertext"
    )]
    NeedsPassphrase,
    #[error("--key-file: the volume is not encrypted; omit the option")]
    NotEncrypted,
    #[error(
        "--key-file: this pool's catalog has no key for the volume; use the pool of another replica"
    )]
    NoKey,
    #[error("--key-file: {0}")]
    Key(#[from] encryption::KeyError),
    #[error(
        "the block at offset {offset} is damaged, so nothing was exported; use the pool of another replica, or pass --skip-damaged to get zeros for such blocks"
    )]
    DamagedBlock { offset: u64 },
    #[error(
        "{damage}, so the image may be incomplete or wrong; use the pool of another replica, or pass --skip-damaged to export what is readable"
    )]
    DamagedPool { damage: String },
    #[error(
        "the pool is damaged; `replicator pool export --skip-damaged` exports what is readable"
    )]
    NotIntact,
}
