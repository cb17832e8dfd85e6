//! An emulated disk for a node's pool. One process serves a file through FUSE with a volatile write
//! cache, and can be made to run slowly, lose power, have bad sectors, fail or hang. The pool is a loop
//! device on that file.
//! A second partition may hold the node's data directory, which is then as slow as the pool
//! and hangs with it.
//!
//! The process runs in the hub's namespace, so that it survives when all of the node's processes
//! are killed.

mod bad_sector;
mod cache;
mod model;
pub(crate) mod server;
mod timing;

pub use bad_sector::BadSector;
pub use cache::{Loss, Mode};
pub use model::{Counters, Status};
pub use timing::Profile;

use crate::daemons::{HOLDFAST_LAB, spawn};
use crate::layout::{DiskId, Layout};
use crate::process::wait_until;
use crate::{exec, pool};
use anyhow::{Context as _, Result, ensure};
use model::Request;
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};
use std::ffi::OsString;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::BLOCK;

/// Size of the partition for the data directory.
const SYSTEM_BYTES: u64 = 2 << 30;
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// How much of a disk is searched at a time.
const SEARCH_BYTES: usize = 1 << 20;

/// Creates `disk` and returns the device for its pool. If the disk is `shared`, its
/// second partition is mounted as the node's data directory.
///
/// # Errors
/// If the disk process does not start, or a file, device or mount cannot be created.
pub fn create(
    layout: &Layout,
    disk: impl Into<DiskId>,
    programs: &Path,
    pool_bytes: u64,
    shared: bool,
) -> Result<PathBuf> {
    let disk @ DiskId { node, .. } = disk.into();
    for dir in [layout.data_dir(node), layout.log_dir(node)] {
        fs::create_dir_all(&dir).with_context(|| format!("creating {}", dir.display()))?;
    }
    let mut media = vec![pool::create(layout, disk, pool_bytes)?];
    if shared {
        pool::create_filesystem(&layout.system_file(node), SYSTEM_BYTES)?;
        media.push(layout.system_file(node));
    }
    let mounts = layout.disk_dir(disk);
    let control = layout.disk_socket(disk);
    let mut args: Vec<OsString> = vec!["serve-disk".into()];
    args.extend([&mounts, &control].into_iter().chain(&media).map(Into::into));
    let log = layout.log_dir(node).join(format!("disk{}.log", disk.suffix()));
    let process = spawn(&layout.hub(), &programs.join(HOLDFAST_LAB), &args, &log)?;
    let up = || UnixStream::connect(&control).is_ok() || !process.is_alive();
    ensure!(
        wait_until(START_TIMEOUT, up) && process.is_alive(),
        "the disk of node {node} did not start; see {}",
        log.display()
    );
    let attach = |partition: usize| {
        let name = media[partition].file_name().context("the backing file has no name")?;
        pool::attach(&mounts.join(partition.to_string()).join(name))
    };
    if shared {
        exec::run("mount", &[attach(1)?, layout.data_dir(node)])?;
    }
    attach(0)
}

/// Sets how `disk` behaves from now on.
///
/// # Errors
/// If the node has no emulated disk.
pub fn set_mode(layout: &Layout, disk: impl Into<DiskId>, mode: Mode) -> Result<()> {
    send(layout, disk, Request::Mode(mode)).map(drop)
}

/// Sets the speed of `disk`, for requests that arrive from now on.
///
/// # Errors
/// If the node has no emulated disk.
pub fn set_profile(layout: &Layout, disk: impl Into<DiskId>, profile: Profile) -> Result<()> {
    send(layout, disk, Request::Profile(profile)).map(drop)
}

/// Returns the settings and counters of `disk`.
///
/// # Errors
/// If the node has no emulated disk.
pub fn status(layout: &Layout, disk: impl Into<DiskId>) -> Result<Status> {
    send(layout, disk, Request::Status)
}

/// Cuts the power to the pool on `disk`. `seed` decides which unflushed data survives. All of the
/// pool's requests then fail until [`set_mode`] is called.
///
/// # Errors
/// If the node has no emulated disk.
pub fn cut_power(layout: &Layout, disk: impl Into<DiskId>, seed: u64) -> Result<Loss> {
    Ok(send(layout, disk, Request::Cut(seed))?.loss)
}

/// Makes the block of 4 KiB that contains byte `offset` of the pool's device unreadable.
///
/// # Errors
/// If the node has no emulated disk.
pub fn add_bad_sector(
    layout: &Layout,
    disk: impl Into<DiskId>,
    offset: u64,
    sector: BadSector,
) -> Result<()> {
    send(layout, disk, Request::BadSector(offset, sector)).map(drop)
}

/// From now on, each power cut turns one of the blocks that it tears into `sector`. With `None`,
/// they all stay readable.
///
/// # Errors
/// If the node has no emulated disk.
pub fn set_torn_sector(
    layout: &Layout,
    disk: impl Into<DiskId>,
    sector: Option<BadSector>,
) -> Result<()> {
    send(layout, disk, Request::TornSector(sector)).map(drop)
}

/// Returns the byte offsets of the pool's blocks that begin with `prefix`. The data must have been
/// flushed, because the disk's cache is not searched.
///
/// # Errors
/// If the pool's file cannot be read.
pub fn find_blocks(layout: &Layout, disk: impl Into<DiskId>, prefix: &[u8]) -> Result<Vec<u64>> {
    let path = layout.pool_file(disk);
    find_in_file(&path, prefix).with_context(|| format!("searching {}", path.display()))
}

pub(crate) fn find_in_file(path: &Path, prefix: &[u8]) -> std::io::Result<Vec<u64>> {
    let file = fs::File::open(path)?;
    let size = file.metadata()?.len();
    let mut buffer = vec![0; SEARCH_BYTES];
    let mut offsets = Vec::new();
    let mut searched = 0;
    while let Some(start) = next_data(&file, searched)? {
        let length = SEARCH_BYTES.min((size - start) as usize);
        file.read_exact_at(&mut buffer[..length], start)?;
        for (index, block) in (0..).zip(buffer[..length].chunks(BLOCK as usize)) {
            if block.starts_with(prefix) {
                offsets.push(start + index * BLOCK);
            }
        }
        searched = start + length as u64;
    }
    Ok(offsets)
}

/// The offset of the first block from `offset` on that is not a hole. Most of a pool's file is one.
fn next_data(file: &fs::File, offset: u64) -> std::io::Result<Option<u64>> {
    match lseek(file, offset.cast_signed(), Whence::SeekData) {
        Ok(found) => Ok(Some(found.cast_unsigned() / BLOCK * BLOCK)),
        Err(Errno::ENXIO) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

fn send(layout: &Layout, disk: impl Into<DiskId>, request: Request) -> Result<Status> {
    let disk @ DiskId { node, number } = disk.into();
    let mut stream = UnixStream::connect(layout.disk_socket(disk)).with_context(|| {
        format!("node {node} has no emulated disk {number}; create the lab with `holdfast-lab up --disks`")
    })?;
    writeln!(stream, "{}", serde_json::to_string(&request)?)?;
    let mut answer = String::new();
    BufReader::new(stream).read_line(&mut answer)?;
    serde_json::from_str(&answer)
        .with_context(|| format!("the disk of node {node} sent an invalid reply: {answer:?}"))
}
