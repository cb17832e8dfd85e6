//! Finds bad sectors below a file, which the page cache hides for as long as it has their contents.

use nix::libc::{EBADMSG, EILSEQ, EINVAL, EIO, ENODATA, EUCLEAN, O_DIRECT};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

/// Suits direct I/O on every filesystem and page size.
const ALIGNMENT: usize = 64 << 10;

/// Whether `error` can be caused by a bad sector, or by a filesystem's own checksum.
#[must_use]
pub fn is_damage(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EIO | ENODATA | EILSEQ | EBADMSG | EUCLEAN))
}

/// Reads a whole file from its disk, or through the page cache if its filesystem has no direct I/O.
///
/// # Errors
/// As for `open(2)` and `read(2)`.
pub fn read_uncached(path: &Path) -> io::Result<Vec<u8>> {
    match read_direct(path) {
        Err(error) if error.raw_os_error() == Some(EINVAL) => fs::read(path),
        result => result,
    }
}

fn read_direct(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::options().read(true).custom_flags(O_DIRECT).open(path)?;
    let len = file.metadata()?.len() as usize;
    let padded = len.next_multiple_of(ALIGNMENT);
    let mut memory = vec![0; padded + ALIGNMENT];
    let start = memory.as_ptr().align_offset(ALIGNMENT);
    let buffer = &mut memory[start..start + padded];
    let mut filled = 0;
    while filled < len {
        match file.read_at(&mut buffer[filled..], filled as u64)? {
            0 => break,
            bytes => filled += bytes,
        }
    }
    Ok(buffer[..filled].to_vec())
}
