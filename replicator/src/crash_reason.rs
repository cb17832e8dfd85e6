//! Saves why the daemon aborted, so that the next daemon can report it. Local events do not survive
//! the process.

use core::time::Duration;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::mpsc;

const FILE: &str = "crash-reason";
/// Bounds the time to log and save the reason, because the log's reader or the disk may be what
/// hangs.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The contents of the file, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashReason {
    pub unix_ms: u64,
    /// Human-readable.
    pub reason: String,
}

fn file(data_dir: &Path) -> PathBuf {
    data_dir.join(FILE)
}

/// Logs and saves `reason`, then ends the process, including its hung threads.
pub fn end(data_dir: &Path, reason: String) -> ! {
    save(data_dir, reason);
    hostio::process::exit_now()
}

/// Logs and saves `reason`, for a daemon that is about to exit.
pub fn save(data_dir: &Path, reason: String) {
    let (done, finished) = mpsc::channel();
    let file = file(data_dir);
    let save = move || {
        let crash = CrashReason { unix_ms: hostio::clock::unix_ms(), reason };
        let written = serde_json::to_vec(&crash).map(|text| std::fs::write(file, text));
        tracing::error!(reason = crash.reason, saved = ?written, "the daemon is aborting");
        let _ = done.send(());
    };
    if std::thread::Builder::new().name("crash reason".into()).spawn(save).is_ok() {
        let _ = finished.recv_timeout(SAVE_TIMEOUT);
    }
}

/// Reads and removes the previous daemon's crash reason, if it left one.
#[must_use]
pub fn take(data_dir: &Path) -> Option<CrashReason> {
    let file = file(data_dir);
    if !file.exists() {
        return None;
    }
    let crash = std::fs::read(&file).ok().and_then(|text| serde_json::from_slice(&text).ok());
    if let Err(error) = std::fs::remove_file(&file) {
        tracing::warn!(file = %file.display(), %error, "cannot remove the crash reason file");
    }
    let reason = "the file with the reason is damaged".to_owned();
    Some(crash.unwrap_or(CrashReason { unix_ms: hostio::clock::unix_ms(), reason }))
}
