//! An emulated disk for a node's pool. One process serves a file through FUSE with a volatile write
//! cache, and can be made to lose power, fail or hang. The pool is a loop device on that file.
//!
//! The process runs in the hub's namespace, so that it survives when all of the node's processes
//! are killed.

mod cache;

pub use cache::{Loss, Mode};

use crate::daemons::{HOLDFAST_LAB, spawn};
use crate::layout::Layout;
use crate::process::wait_until;
use anyhow::{Context as _, Result, bail, ensure};
use cache::Cache;
use frontend::{BlockDevice, Frontend as _, Fuse, Status};
use hostio::{Completion, Fd, Ring, Waker};
use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use types::{BlockOp, BlockResult, IoId};

/// Size of the write cache in blocks: 64 MiB, as on a large disk.
const CACHE_BLOCKS: usize = 16_384;
const RING_ENTRIES: u32 = 256;
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Arguments of the disk process.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// The backing file.
    #[arg(long)]
    medium: PathBuf,
    /// Mount point, which will contain one file with the backing file's name.
    #[arg(long)]
    mount: PathBuf,
    /// Unix socket for fault injection requests.
    #[arg(long)]
    control: PathBuf,
}

/// Starts the disk of `node`, backed by the file `medium`. Returns the path of the emulated disk.
///
/// # Errors
/// If the disk process does not start.
pub fn start(layout: &Layout, node: u64, programs: &Path, medium: &Path) -> Result<PathBuf> {
    let (mount, control) = (layout.disk_dir(node), layout.disk_socket(node));
    for dir in [&mount, &layout.log_dir(node)] {
        fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
    }
    let mut args: Vec<OsString> = vec!["disk".into()];
    for (flag, path) in [("--medium", medium), ("--mount", &mount), ("--control", &control)] {
        args.extend([flag.into(), path.as_os_str().to_owned()]);
    }
    let log = layout.log_dir(node).join("disk.log");
    let process = spawn(&layout.hub(), &programs.join(HOLDFAST_LAB), &args, &log)?;
    let up = || UnixStream::connect(&control).is_ok() || !process.is_alive();
    ensure!(
        wait_until(START_TIMEOUT, up) && process.is_alive(),
        "the disk of node {node} did not start; see {}",
        log.display()
    );
    Ok(mount.join(medium.file_name().context("the backing file has no name")?))
}

/// Sets how the disk of `node` behaves from now on.
///
/// # Errors
/// If the node has no emulated disk.
pub fn set_mode(layout: &Layout, node: u64, mode: Mode) -> Result<()> {
    send(layout, node, Request::Mode(mode)).map(drop)
}

/// Cuts the power to the disk of `node`. `seed` decides which unflushed data survives. All requests
/// then fail until [`set_mode`] is called.
///
/// # Errors
/// If the node has no emulated disk.
pub fn cut_power(layout: &Layout, node: u64, seed: u64) -> Result<Loss> {
    send(layout, node, Request::Cut(seed))
}

#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
enum Request {
    Mode(Mode),
    Cut(u64),
}

fn send(layout: &Layout, node: u64, request: Request) -> Result<Loss> {
    let socket = layout.disk_socket(node);
    let mut stream = UnixStream::connect(&socket)
        .with_context(|| format!("the disk of node {node} at {}", socket.display()))?;
    writeln!(stream, "{}", serde_json::to_string(&request)?)?;
    let mut answer = String::new();
    BufReader::new(stream).read_line(&mut answer)?;
    serde_json::from_str(&answer)
        .with_context(|| format!("the disk of node {node} sent an invalid reply: {answer:?}"))
}

#[derive(Debug)]
struct Disk {
    cache: Cache,
    mode: Mode,
}

impl Disk {
    fn apply(&mut self, request: Request) -> Result<Loss> {
        match request {
            Request::Mode(mode) => {
                self.mode = mode;
                Ok(Loss::default())
            }
            Request::Cut(seed) => {
                self.mode = Mode::Errors;
                Ok(self.cache.lose_power(seed)?)
            }
        }
    }
}

/// The disk as a block device for the front-end. Requests are queued, never completed inline.
struct Device {
    size: u64,
    disk: Arc<Mutex<Disk>>,
    waiting: VecDeque<(IoId, BlockOp)>,
}

impl Device {
    /// Executes the next queued request, unless the disk is hanging.
    fn answer(&mut self) -> Option<(IoId, BlockResult)> {
        let mut disk = lock(&self.disk);
        if disk.mode == Mode::Hangs {
            return None;
        }
        let (id, op) = self.waiting.pop_front()?;
        let result = match disk.mode {
            Mode::Errors => Err(types::IoError::Io),
            _ => disk.cache.execute(op),
        };
        Some((id, result))
    }
}

impl BlockDevice for Device {
    fn size(&self) -> u64 {
        self.size
    }

    fn submit(&mut self, id: IoId, op: BlockOp) {
        self.waiting.push_back((id, op));
    }
}

fn lock(disk: &Mutex<Disk>) -> MutexGuard<'_, Disk> {
    disk.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Serves the disk until it is unmounted or the process is killed. This call blocks.
///
/// # Errors
/// If the medium, the mount or the socket cannot be used.
pub fn run(arguments: &Arguments) -> Result<()> {
    let medium = OpenOptions::new().read(true).write(true).open(&arguments.medium)?;
    let size = medium.metadata()?.len();
    let name = arguments.medium.file_name().and_then(|name| name.to_str());
    let name = name.context("the backing file has no name")?;
    let disk = Disk { cache: Cache::new(medium, CACHE_BLOCKS), mode: Mode::Healthy };
    let disk = Arc::new(Mutex::new(disk));
    let fuse = hostio::fuse::mount_at(&arguments.mount, "holdfast-lab-disk")?;
    let mut ring = Ring::new(RING_ENTRIES)?;
    let mut front = Fuse::new(0, Fd::new(fuse), name, size);
    front.start(&mut ring);
    serve_control(&arguments.control, Arc::clone(&disk), ring.waker())?;
    let mut device = Device { size, disk, waiting: VecDeque::new() };
    let mut completions: Vec<Completion> = Vec::new();
    loop {
        ring.wait(None, &mut completions)?;
        let mut over = false;
        for completion in completions.drain(..) {
            over |= front.on_completion(completion, &mut ring, &mut device) == Status::Closed;
        }
        while let Some((id, result)) = device.answer() {
            over |= front.on_block_done(id, result, &mut ring) == Status::Closed;
        }
        if over {
            return Ok(());
        }
    }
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
    let loss = lock(disk).apply(request)?;
    waker.wake();
    let mut stream = stream;
    writeln!(stream, "{}", serde_json::to_string(&loss)?)?;
    Ok(())
}
