//! Reads a filesystem's superblock from its device: its size, whether it needs a check, and how far
//! it can be expanded offline.

use crate::Error;
use crate::bounded::Bounded;
use core::time::Duration;
use csi_common::{FsType, VOLUME_UNIT};
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Timeout for one read. It is longer than an engine may hold an I/O before failing it (R4).
const IO_TIMEOUT: Duration = Duration::from_secs(30);

/// Bytes to read. They cover the superblock of both ext4 and XFS.
const HEAD: usize = 4096;

/// A filesystem and its device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Superblock {
    /// Size of the filesystem in bytes.
    pub used: u64,
    /// Size of the device in bytes.
    pub device: u64,
    /// ext4 has found an error since its last check, so its free space accounting may be wrong.
    pub errors: bool,
    /// ext4 has a journal to replay.
    pub journal: bool,
    /// Largest size in bytes to which resize2fs can expand it in place, or 0 if it cannot.
    pub limit: u64,
}

impl Superblock {
    /// Reads the superblock. If the device does not hold `fs_type`, the result describes a
    /// filesystem that fills the device.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Stuck`].
    pub async fn read(fs_type: FsType, device: &Path, bounded: &Bounded) -> Result<Self, Error> {
        let path = device.to_owned();
        let work = move || {
            let mut file = File::open(&path).map_err(Error::io("open", &path))?;
            let device = file.seek(SeekFrom::End(0)).map_err(Error::io("size of", &path))?;
            let mut head = [0; HEAD];
            file.read_exact_at(&mut head, 0).map_err(Error::io("read", &path))?;
            let found = match fs_type {
                FsType::Ext4 => ext4(&head),
                FsType::Xfs => xfs(&head),
            };
            Ok(Self { device, ..found.unwrap_or(Self { used: device, ..Self::default() }) })
        };
        bounded.run("read of the device", IO_TIMEOUT, work).await
    }

    /// Whether the filesystem is at least [`VOLUME_UNIT`] smaller than its device.
    #[must_use]
    pub fn is_smaller_than_device(&self) -> bool {
        self.used.saturating_add(VOLUME_UNIT) <= self.device
    }

    /// The size to which resize2fs can expand the filesystem in place, if that is larger than its
    /// current size.
    #[must_use]
    pub fn offline_expansion_size(&self) -> Option<u64> {
        let size = self.limit.min(self.device);
        (self.used.saturating_add(VOLUME_UNIT) <= size).then_some(size)
    }
}

/// struct ext4_super_block at byte 1024 (fs/ext4/ext4.h), little endian.
fn ext4(head: &[u8; HEAD]) -> Option<Superblock> {
    const AT: usize = 1024;
    const MAGIC: u16 = 0xEF53;
    const STATE_ERROR: u16 = 2;
    const COMPAT_RESIZE_INODE: u32 = 0x10;
    const INCOMPAT_RECOVER: u32 = 4;
    const INCOMPAT_META_BG: u32 = 0x10;
    const INCOMPAT_64BIT: u32 = 0x80;
    let word = |at: usize| Some(u32::from_le_bytes(*head.get(AT + at..)?.first_chunk()?));
    let half = |at: usize| Some(u16::from_le_bytes(*head.get(AT + at..)?.first_chunk()?));
    if half(0x38)? != MAGIC {
        return None;
    }
    let incompat = word(0x60)?;
    let wide = incompat & INCOMPAT_64BIT != 0;
    let high = if wide { word(0x150)? } else { 0 };
    let blocks = u64::from(high) << 32 | u64::from(word(0x4)?);
    // s_log_block_size: 1024 bytes shifted.
    let block = 1024_u64.checked_shl(word(0x18)?).filter(|block| *block <= 65_536)?;
    let used = block.checked_mul(blocks)?;

    // Each block group has a descriptor in a table after the superblock, which expands into blocks
    // that mkfs reserved. When those run out, resize2fs (at least up to 1.47) aborts half-way and
    // marks the filesystem with errors.
    let per_group = u64::from(word(0x20)?);
    let descriptor = if wide { u64::from(half(0xFE)?) } else { 32 };
    let per_block = block.checked_div(descriptor)?;
    let table = blocks.div_ceil(per_group.max(1)).div_ceil(per_block.max(1));
    let reserves = word(0x5C)? & COMPAT_RESIZE_INODE != 0;
    let reserved = if reserves { u64::from(half(0xCE)?) } else { 0 };
    let limit = if incompat & INCOMPAT_META_BG != 0 {
        u64::MAX
    } else {
        let groups = table.saturating_add(reserved).saturating_mul(per_block);
        groups.saturating_mul(per_group).saturating_mul(block)
    };
    let errors = half(0x3A)? & STATE_ERROR != 0;
    let journal = incompat & INCOMPAT_RECOVER != 0;
    Some(Superblock { used, device: 0, errors, journal, limit })
}

/// struct xfs_dsb at byte 0 (fs/xfs/libxfs/xfs_format.h), big endian. XFS can only be expanded while it is mounted.
fn xfs(head: &[u8; HEAD]) -> Option<Superblock> {
    let (magic, rest) = head.split_first_chunk::<4>()?;
    let (block, rest) = rest.split_first_chunk::<4>()?;
    let (blocks, _) = rest.split_first_chunk::<8>()?;
    if magic != b"XFSB" {
        return None;
    }
    let used = u64::from(u32::from_be_bytes(*block)).checked_mul(u64::from_be_bytes(*blocks))?;
    Some(Superblock { used, ..Superblock::default() })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::process::Command;

    fn run(program: &str, arguments: &[&str], file: &Path) {
        let output = Command::new(program).args(arguments).arg(file).output().unwrap();
        assert!(output.status.success(), "{program}: {output:?}");
    }

    async fn of(fs_type: FsType, file: &Path) -> Superblock {
        Superblock::read(fs_type, file, &Bounded::default()).await.unwrap()
    }

    #[tokio::test]
    async fn new_filesystem_fills_its_device() {
        let table: [(FsType, &str, &[&str], u64, u64); 4] = [
            // 1024 times its first size.
            (FsType::Ext4, "mkfs.ext4", &["-q", "-b", "4096"], 64, 64 << 30),
            (FsType::Ext4, "mkfs.ext4", &["-q", "-b", "4096", "-O", "^resize_inode"], 64, 8 << 30),
            (FsType::Ext4, "mkfs.ext4", &["-q", "-b", "1024", "-O", "^64bit"], 64, 64 << 30),
            (FsType::Xfs, "mkfs.xfs", &["-q", "-K"], 320, 0),
        ];
        for (fs_type, program, arguments, mib, limit) in table {
            let file = tempfile::NamedTempFile::new().unwrap();
            file.as_file().set_len(mib << 20).unwrap();
            run(program, arguments, file.path());
            let size = mib << 20;
            let wanted = Superblock { used: size, device: size, limit, ..Superblock::default() };
            let found = of(fs_type, file.path()).await;
            assert_eq!(found, wanted, "{program} {arguments:?}");
            assert!(!found.is_smaller_than_device() && found.offline_expansion_size().is_none());
            let other = if fs_type == FsType::Xfs { FsType::Ext4 } else { FsType::Xfs };
            assert!(
                !of(other, file.path()).await.is_smaller_than_device(),
                "{program} is no {other}"
            );
            file.as_file().set_len(100 << 30).unwrap();
            let expanded = of(fs_type, file.path()).await;
            assert!(expanded.is_smaller_than_device());
            assert_eq!(expanded.offline_expansion_size(), (limit > 0).then_some(limit));
        }
    }

    /// Expanding up to the computed limit must never make resize2fs abort.
    #[tokio::test]
    async fn resize2fs_reaches_the_computed_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(64 << 20).unwrap();
        run("mkfs.ext4", &["-q", "-b", "4096"], file.path());
        file.as_file().set_len(900 << 30).unwrap();
        let path = file.path().to_string_lossy().into_owned();
        let limit = of(FsType::Ext4, file.path()).await.offline_expansion_size().unwrap();
        let output = Command::new("resize2fs")
            .args(["-f", &path, &format!("{}K", limit >> 10)])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let expanded = of(FsType::Ext4, file.path()).await;
        assert_eq!(
            (expanded.used, expanded.errors, expanded.offline_expansion_size()),
            (limit, false, None)
        );
    }

    #[test]
    fn garbage_is_rejected_without_overflow() {
        let mut head = [0xFF; HEAD];
        head[1024 + 0x38..][..2].copy_from_slice(&0xEF53_u16.to_le_bytes());
        assert_eq!(ext4(&head), None);
        head[..4].copy_from_slice(b"XFSB");
        assert_eq!(xfs(&head), None);
        assert_eq!(xfs(&[0; HEAD]), None);
    }
}
