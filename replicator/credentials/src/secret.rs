//! Files that only their owner can read and that are replaced atomically, even across a power loss.

use crate::error::Error;
use ring::digest::SHA256;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// Atomically creates or replaces a file that only its owner can read.
///
/// # Errors
/// [`Error::Write`].
pub fn write(path: &Path, text: &str) -> Result<(), Error> {
    // The temporary name is unique because writers can race, such as a renewing daemon and an
    // administrator who joins again.
    let new = with_suffix(path, &format!("new-{}", &random()?[..8]));
    let created = File::options().write(true).create_new(true).mode(0o600).open(&new);
    let written = created.and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    });
    if written.is_err() {
        let _ = fs::remove_file(&new);
    }
    sync_parent(path, written)
}

/// Removes a file if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        _ => sync_parent(path, fs::remove_file(path)),
    }
}

/// Syncs the directory of `path` if the `change` to that entry succeeded.
pub(crate) fn sync_parent(path: &Path, change: io::Result<()>) -> Result<(), Error> {
    let synced = change.and_then(|()| File::open(path.with_file_name("."))?.sync_all());
    synced.map_err(|source| Error::Write { path: path.to_owned(), source })
}

pub(crate) fn read(path: &Path) -> Result<String, Error> {
    fs::read_to_string(path).map_err(|source| Error::Read { path: path.to_owned(), source })
}

pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T, Error> {
    parse_json(path, &read(path)?)
}

/// Parses `text`, which was read from `path`.
pub(crate) fn parse_json<T: DeserializeOwned>(path: &Path, text: &str) -> Result<T, Error> {
    // The parser's own message would quote the file.
    serde_json::from_str(text)
        .map_err(|error| Error::Damaged { path: path.to_owned(), line: error.line() })
}

pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> Result<(), Error> {
    write(path, &format_json(path, value)?)
}

/// The text of `value`, which is to be written to `path`.
pub(crate) fn format_json(path: &Path, value: &impl Serialize) -> Result<String, Error> {
    serde_json::to_string_pretty(value)
        .map_err(|error| Error::Write { path: path.to_owned(), source: error.into() })
}

/// Appends a suffix: `credentials.pem` and `previous` give `credentials.pem.previous`.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    path.with_added_extension(suffix)
}

/// Runs `work` on a blocking thread, so that a hung disk does not stall other tasks.
pub(crate) async fn on_disk<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let owned = path.to_owned();
    let done = tokio::task::spawn_blocking(move || work(&owned)).await;
    done.map_err(|error| Error::Read { path: path.to_owned(), source: error.into() })?
}

/// SHA-256, as 64 hexadecimal digits.
#[must_use]
pub fn digest(bytes: &[u8]) -> String {
    hexadecimal(ring::digest::digest(&SHA256, bytes).as_ref())
}

pub(crate) fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// 256 random bits, as 64 hexadecimal digits.
pub(crate) fn random() -> Result<String, Error> {
    let bytes = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new());
    Ok(digest(&bytes.map_err(|_| rustls::Error::FailedToGetRandomBytes)?.expose()))
}
