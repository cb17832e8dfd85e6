//! The process of an emulated disk: one FUSE mount per partition, and the control socket.

use super::model::Disk;
use crate::clock;
use anyhow::{Context as _, Result, bail};
use frontend::{BlockDevice, Frontend as _, Fuse, Status};
use hostio::{Fd, Uring, Waker};
use std::fs::{self, OpenOptions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use types::{BlockOp, IoId};

const RING_ENTRIES: u32 = 256;

/// Arguments of the disk process.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Directory of the mount points. Partition N appears as N/NAME, with its backing file's name.
    mounts: PathBuf,
    /// Unix socket for fault injection requests.
    control: PathBuf,
    /// The backing file of each partition, the pool's first.
    #[arg(required = true)]
    media: Vec<PathBuf>,
}

/// A partition as a block device for its front-end.
struct Partition<'a> {
    index: usize,
    size: u64,
    disk: &'a mut Disk,
}

impl BlockDevice for Partition<'_> {
    fn size(&self) -> u64 {
        self.size
    }

    fn can_zero(&self) -> bool {
        self.disk.can_zero()
    }

    fn submit(&mut self, id: IoId, op: BlockOp) {
        self.disk.enqueue(self.index, id, op);
    }
}

fn lock(disk: &Mutex<Disk>) -> MutexGuard<'_, Disk> {
    disk.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Serves the disk until it is unmounted or the process is killed. This call blocks.
///
/// # Errors
/// If a backing file, a mount or the socket cannot be used.
pub fn run(arguments: &Arguments) -> Result<()> {
    let mut ring = Uring::new(RING_ENTRIES)?;
    let mut media = Vec::new();
    let mut fronts = Vec::new();
    for (index, path) in (0u32..).zip(&arguments.media) {
        let medium = OpenOptions::new().read(true).write(true).open(path)?;
        let size = medium.metadata()?.len();
        let name = path.file_name().context("the backing file has no name")?.to_string_lossy();
        let mount = arguments.mounts.join(index.to_string());
        fs::create_dir_all(&mount)?;
        let fuse = hostio::fuse::mount_at(&mount, "holdfast-lab-disk")?;
        let mut front = Fuse::new(index, Fd::new(fuse), &name, size);
        front.start(&mut ring);
        media.push(medium);
        fronts.push((front, size));
    }
    let disk = Arc::new(Mutex::new(Disk::new(media)));
    serve_control(&arguments.control, Arc::clone(&disk), ring.waker())?;
    let mut completions = Vec::new();
    let mut timeout = None;
    let mut closed = false;
    while !closed {
        ring.wait(timeout, &mut completions)?;
        let mut disk = lock(&disk);
        for completion in completions.drain(..) {
            let index = completion.token.owner as usize;
            let (front, size) = &mut fronts[index];
            let mut partition = Partition { index, size: *size, disk: &mut disk };
            closed |= front.on_completion(completion, &mut ring, &mut partition) == Status::Closed;
        }
        let (replies, next) = disk.advance(clock::now());
        for reply in replies {
            let (front, _) = &mut fronts[reply.partition];
            closed |= front.on_block_done(reply.id, reply.result, &mut ring) == Status::Closed;
        }
        timeout = next.map(|next| next.since(clock::now()));
    }
    Ok(())
}

/// Serves the control socket on a thread of its own.
fn serve_control(socket: &Path, disk: Arc<Mutex<Disk>>, waker: Waker) -> Result<()> {
    let listener =
        UnixListener::bind(socket).with_context(|| format!("listening on {}", socket.display()))?;
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            if let Err(error) = stream.map_err(Into::into).and_then(|s| handle(&s, &disk, &waker)) {
                tracing::warn!("a fault injection request failed: {error:#}");
            }
        }
    });
    Ok(())
}

fn handle(stream: &UnixStream, disk: &Mutex<Disk>, waker: &Waker) -> Result<()> {
    let mut line = String::new();
    // A readiness probe connects without sending anything.
    if BufReader::new(stream).read_line(&mut line)? == 0 {
        return Ok(());
    }
    let Ok(request) = serde_json::from_str(&line) else { bail!("invalid request: {line:?}") };
    let status = lock(disk).control(request)?;
    waker.wake();
    let mut stream = stream;
    writeln!(stream, "{}", serde_json::to_string(&status)?)?;
    Ok(())
}
