//! Protects a small file that a node needs to start from a bad sector or a flipped bit.
//!
//! `FILE.mirror` has one line with a SHA-256 of its remainder, one with the inode number of `FILE`,
//! and then the text of `FILE`. An administrator or an older release may replace `FILE` without
//! updating the mirror. The mirror therefore stands in only for a file that looks like its own text
//! after damage: one that is unreadable, or has the same length and is invalid or differs in one bit.
//! It never stands in for a missing file.

use crate::error::Error;
use crate::secret::{self, digest, with_suffix};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// Whether a text is well-formed for its kind of file.
pub type Validator = fn(&str) -> bool;

/// Reads a whole file.
pub type Reader = fn(&Path) -> io::Result<Vec<u8>>;

/// The contents of an intact mirror.
#[derive(PartialEq, Eq)]
struct Mirror {
    inode: u64,
    text: String,
}

impl Mirror {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (sum, rest) = str::from_utf8(bytes).ok()?.split_once('\n')?;
        if sum != digest(rest.as_bytes()) {
            return None;
        }
        let (inode, text) = rest.split_once('\n')?;
        Some(Self { inode: inode.parse().ok()?, text: text.to_owned() })
    }

    fn encode(&self) -> String {
        let rest = format!("{}\n{}", self.inode, self.text);
        format!("{}\n{rest}", digest(rest.as_bytes()))
    }

    /// Whether `file` is this text after damage. `found` is what it reads as, if that is text.
    fn stands_in(&self, file: &Metadata, found: Option<&str>, is_valid: Validator) -> bool {
        let Some(found) = found else { return true };
        if found.len() != self.text.len() {
            return false;
        }
        let pairs = found.bytes().zip(self.text.bytes());
        match pairs.map(|(theirs, ours)| (theirs ^ ours).count_ones()).sum::<u32>() {
            0 => false,
            // A file that was replaced may differ as little, as with node 2 and node 3.
            1 if file.ino() == self.inode => true,
            _ => !is_valid(found),
        }
    }
}

fn mirror_of(path: &Path) -> PathBuf {
    with_suffix(path, "mirror")
}

fn text_of(bytes: io::Result<Vec<u8>>) -> io::Result<String> {
    String::from_utf8(bytes?).map_err(|_| io::Error::new(ErrorKind::InvalidData, "not UTF-8"))
}

/// Reads the text of `path`, from its mirror if the file is damaged. Writes nothing.
///
/// # Errors
/// The file is missing, or is unreadable and has no mirror that can stand in.
pub fn read(path: &Path, is_valid: Validator) -> io::Result<String> {
    let found = text_of(fs::read(path));
    if let Some(mirror) = fs::read(mirror_of(path)).ok().and_then(|bytes| Mirror::decode(&bytes))
        && let Ok(file) = path.metadata()
        && mirror.stands_in(&file, found.as_deref().ok(), is_valid)
    {
        return Ok(mirror.text);
    }
    found
}

/// Writes the mirror of `path`, which has just been written with `text`. It needs no sync, because an
/// incomplete mirror is ignored.
///
/// # Errors
/// An error of the filesystem; the file then has no mirror.
pub fn create(path: &Path, text: &str) -> io::Result<()> {
    remove(path);
    let mirror = Mirror { inode: path.metadata()?.ino(), text: text.to_owned() };
    let mut file =
        File::options().write(true).create_new(true).mode(0o600).open(mirror_of(path))?;
    file.write_all(mirror.encode().as_bytes())
}

/// As [`secret::write`], and updates the mirror if there is one. Only a node's files have one.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), Error> {
    secret::write(path, text)?;
    if mirror_of(path).exists()
        && let Err(error) = create(path, text)
    {
        tracing::warn!(path = %path.display(), %error, "cannot update the file's mirror");
    }
    Ok(())
}

/// Removes the mirror of `path`, if it has one.
pub fn remove(path: &Path) {
    let _ = fs::remove_file(mirror_of(path));
}

/// Reads `path` and its mirror with `reader`, rewrites the one that is damaged, and creates the mirror
/// if it is missing or outdated. Returns the damaged file, if any. A missing `path` is no error.
///
/// # Errors
/// [`Error::Read`] if neither can be read, and [`Error::Write`].
pub fn scrub(path: &Path, is_valid: Validator, reader: Reader) -> Result<Option<PathBuf>, Error> {
    let unreadable = |source| Error::Read { path: path.to_owned(), source };
    let unwritable = |source| Error::Write { path: mirror_of(path), source };
    let file = match path.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            remove(path);
            return Ok(None);
        }
        other => other.map_err(unreadable)?,
    };
    let found = text_of(reader(path));
    let mirror = reader(&mirror_of(path)).ok().and_then(|bytes| Mirror::decode(&bytes));
    if let Some(mirror) = &mirror
        && mirror.stands_in(&file, found.as_deref().ok(), is_valid)
    {
        write(path, &mirror.text)?;
        let restored = fs::set_permissions(path, file.permissions());
        restored.map_err(|source| Error::Write { path: path.to_owned(), source })?;
        return Ok(Some(path.to_owned()));
    }
    let current = Mirror { inode: file.ino(), text: found.map_err(unreadable)? };
    if mirror.as_ref() == Some(&current) || !is_valid(&current.text) {
        return Ok(None);
    }
    let was_damaged = mirror.is_none() && mirror_of(path).exists();
    create(path, &current.text).map_err(unwritable)?;
    Ok(was_damaged.then(|| mirror_of(path)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const TEXT: &str = r#"{"node": 2}"#;

    fn is_json(text: &str) -> bool {
        serde_json::from_str::<serde_json::Value>(text).is_ok()
    }

    fn scrubbed(path: &Path) -> Option<PathBuf> {
        scrub(path, is_json, |path| fs::read(path)).unwrap()
    }

    fn mirrored(directory: &tempfile::TempDir) -> PathBuf {
        let path = directory.path().join("file");
        fs::write(&path, TEXT).unwrap();
        assert_eq!(scrubbed(&path), None);
        path
    }

    #[test]
    fn any_flipped_bit_is_survived_and_repaired() {
        let directory = tempfile::tempdir().unwrap();
        let path = mirrored(&directory);
        for damaged in [path.clone(), mirror_of(&path)] {
            for bit in 0..8 * TEXT.len() {
                let mut bytes = fs::read(&damaged).unwrap();
                let at = bytes.len() - 1 - bit / 8;
                bytes[at] ^= 1 << (bit % 8);
                fs::write(&damaged, bytes).unwrap();
                assert_eq!(read(&path, is_json).unwrap(), TEXT);
                assert_eq!(scrubbed(&path).as_ref(), Some(&damaged));
                assert_eq!(fs::read_to_string(&path).unwrap(), TEXT);
                assert_eq!(scrubbed(&path), None);
            }
        }
    }

    #[test]
    fn replaced_or_removed_file_is_not_taken_for_damaged() {
        let directory = tempfile::tempdir().unwrap();
        let path = mirrored(&directory);
        let new = directory.path().join("new");
        fs::write(&new, r#"{"node": 3}"#).unwrap();
        fs::rename(new, &path).unwrap();
        assert_eq!(read(&path, is_json).unwrap(), r#"{"node": 3}"#);
        for edited in [r#"{"node": 4}"#, "{"] {
            assert_eq!(scrubbed(&path), None);
            fs::write(&path, edited).unwrap();
            assert_eq!(read(&path, is_json).unwrap(), edited);
        }
        fs::remove_file(&path).unwrap();
        assert_eq!(read(&path, is_json).unwrap_err().kind(), ErrorKind::NotFound);
        assert_eq!(scrubbed(&path), None);
        assert!(!mirror_of(&path).exists(), "a key must not outlive its file");
    }
}
