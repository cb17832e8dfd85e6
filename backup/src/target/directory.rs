//! A directory as an object store.

use crate::error::{Error, Result};
use core::time::Duration;
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The canonical form of an absolute path. Only its last component may be missing, so that a mistyped
/// path is not created.
pub fn resolve(path: &Path) -> Result<PathBuf> {
    let new_name = || {
        let parent = path.parent()?.canonicalize().ok().filter(|parent| parent.is_dir())?;
        Some(parent.join(path.file_name()?))
    };
    match path.canonicalize().ok().or_else(new_name) {
        Some(resolved) if resolved.is_dir() || !resolved.exists() => Ok(resolved),
        _ => Err(Error::invalid(
            "target",
            format!("{} is not a directory, nor a new name in one", path.display()),
        )),
    }
}

pub fn store(path: &Path) -> Result<impl ObjectStore + use<>> {
    let prefix = object_store::path::Path::from_absolute_path(path)
        .map_err(|error| Error::invalid("target", error))?;
    Ok(PrefixStore::new(LocalFileSystem::new().with_fsync(true), prefix))
}

/// Deletes the files `NAME#NUMBER`, under which objects are written. Listings omit them. Locks and probes
/// are written at any time, so theirs must be older than `write_timeout`.
pub fn delete_partial_files(root: &Path, write_timeout: Duration) -> io::Result<()> {
    for folder in ["data", "index", "snapshots", "keys", "holdfast", "locks"] {
        sweep(&root.join(folder), write_timeout)?;
    }
    Ok(())
}

fn sweep(folder: &Path, write_timeout: Duration) -> io::Result<()> {
    let may_be_in_use = folder.ends_with("locks") || folder.ends_with("probe");
    for entry in fs::read_dir(folder).into_iter().flatten() {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sweep(&entry.path(), write_timeout)?;
        } else if is_partial(&entry) && (!may_be_in_use || age(&entry) > Some(write_timeout)) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn is_partial(entry: &fs::DirEntry) -> bool {
    match entry.file_name().to_string_lossy().split_once('#') {
        Some((name, _)) => name == "snapshots" || is_generated(name),
        None => false,
    }
}

/// Whether `name` is an id, or the numbers and hashes that name a record in `holdfast`.
fn is_generated(name: &str) -> bool {
    name.len() >= 16
        && name.chars().all(|character| character.is_ascii_hexdigit() || character == '-')
}

fn age(entry: &fs::DirEntry) -> Option<Duration> {
    entry.metadata().ok()?.modified().ok()?.elapsed().ok()
}
