//! Finds the files that occupy given blocks of a device, by walking the mounted filesystem.
//!
//! A tenant controls the tree and may change it meanwhile. The walk therefore follows no link, opens
//! only regular files and directories of this filesystem, and is bounded in time, depth and results.

use client::api::{BlockUse, LostPlace};
use hostio::block_map::{self, Extent};
use rustix::fs::{Dir, FileType, Mode, OFlags, fstat, open, openat};
use std::collections::BTreeSet;
use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::Instant;
use types::BLOCK;

/// The most places in a result.
pub(crate) const MAX_PLACES: usize = 128;
/// Each level keeps descriptors open.
const MAX_DEPTH: usize = 100;
/// Of a longer path, only the end is kept.
const MAX_PATH: usize = 1024;

/// The result of a search.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub places: Vec<LostPlace>,
    /// Whether a file or directory was left out.
    pub is_incomplete: bool,
}

/// Searches the filesystem below `root` for the 4 KiB blocks at the offsets `blocks`, until `deadline`.
///
/// # Errors
/// If `root` cannot be examined. Errors below it only make the result incomplete.
pub(crate) fn search(
    root: &impl AsFd,
    blocks: &BTreeSet<u64>,
    deadline: Instant,
) -> io::Result<Found> {
    let device = fstat(root)?.st_dev;
    let mut walk = Walk { blocks, device, deadline, path: Vec::new(), found: Found::default() };
    if !blocks.is_empty() {
        walk.visit(root.as_fd(), c".", 0)?;
    }
    Ok(walk.found)
}

/// Appends a place, or extends the last one if it continues that.
pub(crate) fn push_place(places: &mut Vec<LostPlace>, place: LostPlace) {
    match places.last_mut() {
        Some(last) if is_followed_by(last, &place) => last.bytes += place.bytes,
        _ => places.push(place),
    }
}

fn is_followed_by(place: &LostPlace, next: &LostPlace) -> bool {
    place.offset + place.bytes == next.offset
        && place.block_use == next.block_use
        && place.path == next.path
        && (place.path.is_empty() || place.file_offset + place.bytes == next.file_offset)
}

struct Walk<'b> {
    blocks: &'b BTreeSet<u64>,
    device: u64,
    deadline: Instant,
    /// Of the entry that is being visited; empty for the root.
    path: Vec<u8>,
    found: Found,
}

impl Walk<'_> {
    /// Whether a limit has been reached, which makes the result incomplete.
    fn must_stop(&mut self) -> bool {
        let must_stop = self.found.places.len() > MAX_PLACES || Instant::now() >= self.deadline;
        self.found.is_incomplete |= must_stop;
        must_stop
    }

    fn visit(&mut self, parent: BorrowedFd<'_>, name: &CStr, depth: usize) -> io::Result<()> {
        // Opening a device or a FIFO would have effects, so the type is checked on a mere reference.
        let reference = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let reference = openat(parent, name, reference, Mode::empty())?;
        let status = fstat(&reference)?;
        let block_use = match FileType::from_raw_mode(status.st_mode) {
            _ if status.st_dev != self.device => return Ok(()),
            FileType::RegularFile if status.st_blocks > 0 => BlockUse::File,
            FileType::Directory => BlockUse::Directory,
            _ => return Ok(()),
        };
        let flags = OFlags::RDONLY | OFlags::NOATIME | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = open(format!("/proc/self/fd/{}", reference.as_raw_fd()), flags, Mode::empty())?;
        self.map(file.as_fd(), block_use)?;
        if block_use == BlockUse::Directory {
            self.visit_entries(file.as_fd(), depth + 1)?;
        }
        Ok(())
    }

    fn visit_entries(&mut self, directory: BorrowedFd<'_>, depth: usize) -> io::Result<()> {
        if depth > MAX_DEPTH {
            self.found.is_incomplete = true;
            return Ok(());
        }
        let own_length = self.path.len();
        for entry in Dir::read_from(directory)? {
            let entry = entry?;
            let name = entry.file_name();
            if self.must_stop() {
                break;
            }
            if name == c"." || name == c".." {
                continue;
            }
            self.path.push(b'/');
            self.path.extend(name.to_bytes());
            if let Err(error) = self.visit(directory, name, depth) {
                self.found.is_incomplete |= error.kind() != io::ErrorKind::NotFound;
            }
            self.path.truncate(own_length);
        }
        Ok(())
    }

    fn map(&mut self, file: BorrowedFd<'_>, block_use: BlockUse) -> io::Result<()> {
        let mut next = Some(0);
        while let Some(from) = next
            && !self.must_stop()
        {
            let page = match block_map::extents(&file, from) {
                Err(error) if error.kind() == io::ErrorKind::Unsupported => break,
                page => page?,
            };
            for extent in &page.extents {
                let block_use =
                    if extent.is_unwritten { BlockUse::Preallocated } else { block_use };
                self.note(extent, block_use);
            }
            next = page.next;
        }
        Ok(())
    }

    /// Records the wanted blocks that `extent` touches.
    fn note(&mut self, extent: &Extent, block_use: BlockUse) {
        let path = &self.path[self.path.len().saturating_sub(MAX_PATH)..];
        let path = if path.is_empty() { b"/" } else { path };
        for &offset in self.blocks.range(extent.bytes.start / BLOCK * BLOCK..extent.bytes.end) {
            let place = LostPlace {
                offset,
                bytes: BLOCK,
                block_use: block_use.into(),
                path: path.to_vec(),
                file_offset: extent.file_offset + offset.saturating_sub(extent.bytes.start),
            };
            push_place(&mut self.found.places, place);
        }
    }
}
