//! The text files of the repository.

use std::fs;
use std::path::{Path, PathBuf};

/// The root of the repository.
pub fn root() -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).parent();
    tests.and_then(Path::parent).expect("this crate is in tests/tidy").to_owned()
}

/// The path (relative to the root) and the text of every UTF-8 file whose name ends with one of
/// `endings`; `""` matches all. Build output and `.git` are left out.
///
/// # Panics
/// If a directory cannot be read, or no file matches.
pub fn files(endings: &[&str]) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root().join(&directory)).expect("a readable directory") {
            let name = entry.expect("a readable directory").file_name();
            let path = directory.join(&name);
            if name == "target" || name == ".git" {
                continue;
            } else if root().join(&path).is_dir() {
                directories.push(path);
            } else if endings.iter().any(|ending| name.to_string_lossy().ends_with(ending))
                && let Ok(text) = fs::read_to_string(root().join(&path))
            {
                found.push((path, text));
            }
        }
    }
    assert!(!found.is_empty(), "no file ends with one of {endings:?}");
    found.sort();
    found
}

/// Fails the test with one line per violation, if there are any.
#[track_caller]
pub fn report(violations: &[String]) {
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}
