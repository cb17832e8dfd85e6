//! Reads a raw image from a file, a device or a pipe. The holes of a file are skipped unread.

use anyhow::{Context as _, Result, bail, ensure};
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use types::{BLOCK, MAX_IO, is_zeros};

/// The unit in which pools allocate by default, in bytes.
const EXTENT: usize = 256 << 10;

/// The first bytes of files that are easily mistaken for a raw image.
const FORMATS: [(&str, &[u8]); 6] = [
    ("qcow2", b"QFI\xfb"),
    ("VMDK", b"KDMV"),
    ("VHDX", b"vhdxfile"),
    ("gzip", b"\x1f\x8b\x08"),
    ("xz", b"\xfd7zXZ\0"),
    ("zstd", b"\x28\xb5\x2f\xfd"),
];

pub struct ImageReader {
    file: File,
    seekable: bool,
    /// Whether to accept the [`FORMATS`] as they are.
    raw: bool,
    len: u64,
    reached: u64,
}

impl ImageReader {
    /// Opens `path`, or standard input for "-". A pipe must deliver exactly `size` bytes, because
    /// nothing else distinguishes its end from the death of its writer.
    pub fn open(path: &Path, size: Option<u64>, raw: bool) -> Result<Self> {
        let file = if path == "-" {
            io::stdin().as_fd().try_clone_to_owned()?.into()
        } else {
            File::open(path).with_context(|| format!("opening {}", path.display()))?
        };
        ensure!(!file.metadata()?.is_dir(), "{} is a directory, not an image", path.display());
        let end = seek(&file, SeekFrom::End(0)).ok().filter(|end| *end > 0);
        let len = end.or(size).context(
            "the input is a pipe or is empty; give the exact size of the image with --size",
        )?;
        if let Some(size) = size {
            ensure!(len <= size, "--size is {size} bytes, but the image has {len}");
        }
        Ok(Self { file, seekable: end.is_some(), raw, len, reached: 0 })
    }

    /// The size of the image in bytes.
    pub fn size(&self) -> u64 {
        self.len
    }

    /// Reads the image once to find how many bytes of a pool it takes, and rewinds it. Calls
    /// `progress` with the offset reached. Returns 0 for a pipe, which cannot be read twice.
    pub fn measure(&mut self, progress: impl Fn(u64)) -> Result<u64> {
        let mut bytes = 0;
        while self.seekable
            && let Some((offset, data)) = self.read()?
        {
            let used_extents = data.chunks(EXTENT).filter(|extent| !is_zeros(extent)).count();
            bytes += (used_extents * EXTENT) as u64;
            progress(offset);
        }
        self.reached = 0;
        Ok(bytes)
    }

    /// The next offset and up to 1 MiB from there, padded to whole blocks; `None` at the end.
    pub fn read(&mut self) -> Result<Option<(u64, Vec<u8>)>> {
        let mut offset = self.reached;
        let len = self.len;
        if self.seekable {
            offset = match seek(&self.file, SeekFrom::Data(offset)) {
                Ok(data) => (data - data % MAX_IO).clamp(offset, len),
                Err(Errno::NXIO) => len,
                // Devices and some filesystems know no holes.
                Err(_) => offset,
            };
            ensure!(seek(&self.file, SeekFrom::End(0))? == len, "the image is being changed");
            seek(&self.file, SeekFrom::Start(offset))?;
        }
        let mut data = Vec::with_capacity(MAX_IO as usize);
        let bytes =
            (&self.file).take(MAX_IO).read_to_end(&mut data).context("reading the image")? as u64;
        if let Some((format, _)) = FORMATS.iter().find(|(_, magic)| data.starts_with(magic))
            && offset == 0
            && !self.raw
        {
            bail!(
                "the input is a {format} file, not a raw image; decompress it or run `qemu-img \
                 convert -O raw`, or import these very bytes with --raw"
            );
        }
        let end = offset + bytes;
        ensure!(end <= len, "the image is longer than --size, {len} bytes");
        ensure!(bytes == MAX_IO || end == len, "the image ended after {end} of {len} bytes");
        self.reached = end;
        data.resize(bytes.next_multiple_of(BLOCK) as usize, 0);
        Ok((bytes > 0).then_some((offset, data)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt as _;

    #[test]
    fn holes_are_not_read_and_the_tail_is_padded() -> Result<()> {
        let image = tempfile::NamedTempFile::new()?;
        image.as_file().write_all_at(b"tail", 1 << 30)?;
        let mut reader = ImageReader::open(image.path(), None, false)?;
        assert_eq!(reader.measure(drop)?, EXTENT as u64);
        assert!(reader.read()? == Some((1 << 30, [&b"tail"[..], &[0; 4092]].concat())));
        assert!(reader.read()?.is_none());
        Ok(())
    }
}
