//! Synchronous disk access, used only to format and open a pool.

use types::{BLOCK, Buf, BufMut};

use crate::error::OpenError;
use crate::format::layout::DISK_PROBES;
use crate::pool::BadBlock;

/// Blocks read at once by recovery.
pub(super) const SCAN: u64 = 256;

/// A pool's device. Errors are positive errno values; a short transfer is an error. Offsets and
/// lengths are multiples of 4096.
pub trait PoolDisk {
    /// The size of the device in bytes.
    fn size(&self) -> u64;
    /// The size of a logical sector in bytes, 512 to 4096. Partition tables count in sectors.
    fn sector_size(&self) -> u32 {
        512
    }
    /// Fills `buf` from `offset`.
    ///
    /// # Errors
    /// Any errno may mean a bad sector. The store reads other blocks to tell that from a failed disk.
    fn read_at(&mut self, offset: u64, buf: &mut BufMut) -> Result<(), i32>;
    /// Writes `data` at `offset`.
    ///
    /// # Errors
    /// After any error, the range may hold old data, new data or a mix.
    fn write_at(&mut self, offset: u64, data: &Buf) -> Result<(), i32>;
    /// Makes every completed write durable.
    ///
    /// # Errors
    /// After any error, the writes since the last sync may be lost. The store does not retry (R13).
    fn sync(&mut self) -> Result<(), i32>;
}

pub(super) fn read(disk: &mut dyn PoolDisk, offset: u64, len: u64) -> Result<BufMut, OpenError> {
    let mut buf = BufMut::zeroed(usize::try_from(len).unwrap_or(usize::MAX));
    disk.read_at(offset, &mut buf).map_err(|errno| OpenError::Io { errno, offset })?;
    Ok(buf)
}

/// Reads a range, tolerating unreadable blocks. Those are filled with 0xff, so that they look
/// neither valid nor blank, and are listed in ascending order.
pub(super) fn read_blocks(
    disk: &mut dyn PoolDisk,
    offset: u64,
    len: u64,
) -> (BufMut, Vec<BadBlock>) {
    let mut all = BufMut::zeroed(len as usize);
    if disk.read_at(offset, &mut all).is_ok() {
        return (all, Vec::new());
    }
    let mut unreadable = Vec::new();
    for (block, out) in (0..).zip(all.as_mut_slice().chunks_exact_mut(BLOCK as usize)) {
        let mut buf = BufMut::zeroed(BLOCK as usize);
        match disk.read_at(offset + block * BLOCK, &mut buf) {
            Ok(()) => out.copy_from_slice(buf.as_slice()),
            Err(errno) => {
                out.fill(0xff);
                unreadable.push(BadBlock { within: block * BLOCK, errno });
            }
        }
    }
    (all, unreadable)
}

/// Fails if the whole disk is unavailable. A block that could not be read may then be intact.
fn probe(disk: &mut dyn PoolDisk) -> Result<(), OpenError> {
    let mut result = Ok(());
    for offset in DISK_PROBES {
        result = read(disk, offset, BLOCK).map(drop);
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Like [`read_blocks`], but fails if the whole disk is unavailable.
pub(super) fn read_metadata(
    disk: &mut dyn PoolDisk,
    offset: u64,
    len: u64,
) -> Result<(BufMut, Vec<BadBlock>), OpenError> {
    let (all, unreadable) = read_blocks(disk, offset, len);
    if !unreadable.is_empty() {
        probe(disk)?;
    }
    Ok((all, unreadable))
}

/// Reads one block, and returns `None` if that fails twice. Fails if the whole disk is unavailable.
pub(super) fn read_with_retry(
    disk: &mut dyn PoolDisk,
    offset: u64,
) -> Result<Option<BufMut>, OpenError> {
    for _ in 0..2 {
        if let Ok(block) = read(disk, offset, BLOCK) {
            return Ok(Some(block));
        }
        probe(disk)?;
    }
    Ok(None)
}

pub(super) fn write(disk: &mut dyn PoolDisk, offset: u64, data: &Buf) -> Result<(), OpenError> {
    disk.write_at(offset, data).map_err(|errno| OpenError::Io { errno, offset })
}

pub(super) fn sync(disk: &mut dyn PoolDisk) -> Result<(), OpenError> {
    disk.sync().map_err(|errno| OpenError::Io { errno, offset: 0 })
}
