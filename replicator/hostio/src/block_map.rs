//! Asks a mounted filesystem what it keeps where on its device.

use nix::sys::stat::fstat;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};

/// Records in one reply of FS_IOC_FIEMAP or FS_IOC_GETFSMAP.
const BATCH: usize = 128;

/// linux/fiemap.h
const FIEMAP_EXTENT_LAST: u32 = 0x1;
const FIEMAP_EXTENT_UNKNOWN: u32 = 0x2;
const FIEMAP_EXTENT_UNWRITTEN: u32 = 0x800;
/// linux/fsmap.h
const FMR_OF_SPECIAL_OWNER: u32 = 0x10;
const FMR_OF_LAST: u32 = 0x20;
const FMR_OWN_FREE: u64 = 1;
const FMR_OWN_UNKNOWN: u64 = 2;

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct RawExtent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved64: [u64; 2],
    flags: u32,
    reserved: [u32; 3],
}

/// `struct fiemap`, with space for its extents.
#[repr(C)]
struct Fiemap {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    count: u32,
    reserved: u32,
    extents: [RawExtent; BATCH],
}

/// `struct fsmap`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct RawRecord {
    device: u32,
    flags: u32,
    physical: u64,
    owner: u64,
    offset: u64,
    length: u64,
    reserved: [u64; 3],
}

/// `struct fsmap_head`, with space for its records.
#[repr(C)]
struct Fsmap {
    in_flags: u32,
    out_flags: u32,
    count: u32,
    entries: u32,
    reserved: [u64; 6],
    keys: [RawRecord; 2],
    records: [RawRecord; BATCH],
}

const FIEMAP_HEADER: usize = core::mem::offset_of!(Fiemap, extents);
const FSMAP_HEADER: usize = core::mem::offset_of!(Fsmap, records);
const _: () = assert!(FIEMAP_HEADER == 32 && size_of::<RawExtent>() == 56);
const _: () = assert!(FSMAP_HEADER == 192 && size_of::<RawRecord>() == 64);

mod raw {
    use super::{FIEMAP_HEADER, FSMAP_HEADER, Fiemap, Fsmap};

    nix::ioctl_readwrite_bad!(
        fiemap,
        nix::request_code_readwrite!(b'f', 11, FIEMAP_HEADER),
        Fiemap
    );
    nix::ioctl_readwrite_bad!(fsmap, nix::request_code_readwrite!(b'X', 59, FSMAP_HEADER), Fsmap);
}

/// A part of a file that is contiguous on the device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Where it begins in the file, in bytes.
    pub file_offset: u64,
    /// Its bytes on the device.
    pub bytes: Range<u64>,
    /// It is allocated, but reads as zeros without a read of the device.
    pub is_unwritten: bool,
}

/// Some extents of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtentPage {
    pub extents: Vec<Extent>,
    /// The file offset at which further extents may follow.
    pub next: Option<u64>,
}

/// The first extents of `file` from the byte `from` on, without those that have no place yet.
///
/// # Errors
/// EOPNOTSUPP if the filesystem does not map this kind of file, as XFS does not map directories.
pub fn extents(file: &impl AsFd, from: u64) -> io::Result<ExtentPage> {
    let mut map = Fiemap {
        start: from,
        length: u64::MAX - from,
        flags: 0,
        mapped: 0,
        count: BATCH as u32,
        reserved: 0,
        extents: [RawExtent::default(); BATCH],
    };
    // SAFETY: the kernel reads the header, and writes it and at most `count` extents, for which `map` has
    // space. It keeps no pointer.
    unsafe { raw::fiemap(file.as_fd().as_raw_fd(), &raw mut map) }?;
    let mut page = ExtentPage { extents: Vec::new(), next: None };
    for extent in map.extents.iter().take(map.mapped as usize) {
        let is_last = extent.flags & FIEMAP_EXTENT_LAST != 0;
        page.next = (!is_last).then(|| extent.logical.saturating_add(extent.length));
        if extent.flags & FIEMAP_EXTENT_UNKNOWN == 0 {
            page.extents.push(Extent {
                file_offset: extent.logical,
                bytes: extent.physical..extent.physical.saturating_add(extent.length),
                is_unwritten: extent.flags & FIEMAP_EXTENT_UNWRITTEN != 0,
            });
        }
    }
    Ok(page)
}

/// What a filesystem uses bytes of its device for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    Free,
    Metadata,
    /// A file or directory, or metadata that the filesystem does not tell apart from them.
    Other,
}

/// The owners of the `bytes` of the device below the filesystem that `root` is on. The ranges may reach
/// beyond `bytes`.
///
/// # Errors
/// ENOTTY or EOPNOTSUPP unless the filesystem is ext4 or XFS.
pub fn owners(root: &impl AsFd, bytes: &Range<u64>) -> io::Result<Vec<(Range<u64>, Owner)>> {
    // The kernel's encoding of a device number is the lower half of the C library's.
    let device = fstat(root.as_fd())?.st_dev as u32;
    let low = RawRecord { device, physical: bytes.start, ..RawRecord::default() };
    let high = RawRecord {
        flags: u32::MAX,
        physical: bytes.end.saturating_sub(1),
        owner: u64::MAX,
        offset: u64::MAX,
        ..low
    };
    let mut map = Fsmap {
        in_flags: 0,
        out_flags: 0,
        count: BATCH as u32,
        entries: 0,
        reserved: [0; 6],
        keys: [low, high],
        records: [RawRecord::default(); BATCH],
    };
    let mut found = Vec::new();
    loop {
        // SAFETY: the kernel reads the header, and writes it and at most `count` records, for which `map`
        // has space. It keeps no pointer.
        unsafe { raw::fsmap(root.as_fd().as_raw_fd(), &raw mut map) }?;
        let records = &map.records[..BATCH.min(map.entries as usize)];
        found.extend(records.iter().map(|record| (record.bytes(), record.owner())));
        match records.last() {
            Some(last) if last.flags & FMR_OF_LAST == 0 && last.bytes().end < bytes.end => {
                map.keys[0] = *last;
            }
            _ => return Ok(found),
        }
    }
}

impl RawRecord {
    fn bytes(&self) -> Range<u64> {
        self.physical..self.physical.saturating_add(self.length)
    }

    fn owner(&self) -> Owner {
        match self.owner {
            _ if self.flags & FMR_OF_SPECIAL_OWNER == 0 => Owner::Other,
            FMR_OWN_FREE => Owner::Free,
            FMR_OWN_UNKNOWN => Owner::Other,
            _ => Owner::Metadata,
        }
    }
}
