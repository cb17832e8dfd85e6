//! R12: one owner per pool, on files and on block devices, and what happens when it is killed.

use hostio::loopdev::LoopDevice;
use hostio::pool::PoolFile;
use hostio::{HostError, Op, Ring as _, Token, Uring};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use types::{BLOCK, Buf, BufMut};

const SIZE: u64 = 16 << 20;

fn pool_file(dir: &Path) -> PathBuf {
    let path = dir.join("pool");
    std::fs::File::create(&path).unwrap().set_len(SIZE).unwrap();
    path
}

/// Serializes the tests where they share a process. A child inherits its parent's descriptors and
/// mounts, so a device that another test has released would stay in use.
pub static SERIAL: Mutex<()> = Mutex::new(());

/// A test's directory and its lock on [`SERIAL`].
struct Fixture {
    dir: tempfile::TempDir,
    _serial: MutexGuard<'static, ()>,
}

impl Fixture {
    fn path(&self) -> &Path {
        self.dir.path()
    }
}

/// A directory whose filesystem supports direct I/O (tmpfs may not).
fn dir() -> Fixture {
    let serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    Fixture { dir: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), _serial: serial }
}

fn in_use(path: &Path) -> bool {
    matches!(PoolFile::open(path), Err(HostError::InUse { path: named }) if named == path)
}

/// A loop device that is detached on drop. Without permission, `over` prints a note and returns
/// `None`.
struct Device(Option<LoopDevice>);

impl Device {
    fn over(backing: &Path) -> Option<Self> {
        match LoopDevice::attach(backing, 4096) {
            Ok(device) => Some(Self(Some(device))),
            Err(error) => {
                eprintln!("skipped: no loop device: {error}");
                None
            }
        }
    }

    fn get(&self) -> &LoopDevice {
        self.0.as_ref().unwrap()
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        if let Some(device) = self.0.take() {
            let _ = device.detach();
        }
    }
}

#[test]
fn pool_stays_locked_until_its_last_reference_is_dropped() {
    let dir = dir();
    let file = pool_file(dir.path());
    let device = Device::over(&pool_file(&{
        let sub = dir.path().join("sub");
        std::fs::create_dir(&sub).unwrap();
        sub
    }));
    let mut paths = vec![(file, false)];
    paths.extend(device.iter().map(|device| (device.get().path().to_owned(), true)));
    for (path, block_device) in paths {
        let pool = PoolFile::open(&path).unwrap();
        assert_eq!((pool.size(), pool.is_block_device()), (SIZE, block_device));
        assert!(pool.logical_block() <= 4096 && !pool.is_preallocated());
        assert!(in_use(&path), "{path:?}");
        let share = pool.fd();
        drop(pool);
        assert!(in_use(&path), "an operation in flight holds it: {path:?}");
        drop(share);
        assert!(PoolFile::open(&path).is_ok(), "{path:?}");
    }
}

#[test]
fn a_file_without_holes_is_preallocated() {
    let dir = dir();
    let file = pool_file(dir.path());
    let mut fallocate = Command::new("fallocate");
    assert!(fallocate.arg(format!("--length={SIZE}")).arg(&file).status().unwrap().success());
    assert!(PoolFile::open(&file).unwrap().is_preallocated());
}

#[test]
fn blocks_are_read_written_and_zeroed() {
    let dir = dir();
    let file = pool_file(dir.path());
    let Some(device) = Device::over(&file) else { return };
    let pool = PoolFile::open(device.get().path()).unwrap();
    let data = Buf::copy_of(&[3; 3 * 4096]);
    pool.write_at(4096, &data).unwrap();
    pool.sync().unwrap();
    let mut ring = Uring::new(4).unwrap();
    let token = Token { owner: 0, op: 0 };
    ring.submit(token, Op::Zero { fd: pool.fd(), offset: 8192, len: 4096 });
    let mut out = Vec::new();
    while out.is_empty() {
        ring.wait(None, &mut out).unwrap();
    }
    assert_eq!(out[0].result, Ok(0));
    let mut buf = BufMut::with_len(5 * 4096);
    pool.read_at(0, &mut buf).unwrap();
    let expected = [0u8, 3, 0, 3, 0].map(|byte| [byte; 4096]).concat();
    assert!(buf.as_slice() == expected);
    for (offset, len, errno) in
        [(1, 4096, 22), (0, 100, 22), (SIZE, 4096, 5), (u64::MAX - 4095, 4096, 22)]
    {
        let result = pool.read_at(offset, &mut BufMut::with_len(len));
        assert_eq!(result, Err(errno), "{len} at {offset}");
        let written = pool.write_at(offset, &Buf::zeroed(len));
        assert!(written.is_err(), "{len} at {offset}");
    }
}

#[test]
fn directories_and_character_devices_are_rejected() {
    let dir = dir();
    assert!(matches!(PoolFile::open(dir.path()), Err(HostError::WrongKind { .. })));
    assert!(matches!(PoolFile::open(Path::new("/dev/null")), Err(HostError::WrongKind { .. })));
    let missing = PoolFile::open(&dir.path().join("none")).unwrap_err();
    assert_eq!(missing.errno(), 2);
    assert!(!dir.path().join("none").exists(), "opening creates nothing");
}

#[test]
fn loop_device_is_found_resized_and_detached() {
    let dir = dir();
    let file = pool_file(dir.path());
    let Some(device) = Device::over(&file) else { return };
    let path = device.get().path().to_owned();
    assert!(device.get().direct_io());
    assert_eq!(hostio::loopdev::find_by_backing(&file).unwrap(), std::slice::from_ref(&path));
    std::fs::OpenOptions::new().write(true).open(&file).unwrap().set_len(2 * SIZE).unwrap();
    device.get().set_capacity(2 * SIZE).unwrap();
    assert_eq!(PoolFile::open(&path).unwrap().size(), 2 * SIZE);
    assert!(LoopDevice::open(&path, &file).unwrap().direct_io());
    hostio::loopdev::detach_at(&path, &dir.path().join("former")).unwrap();
    assert!(device.get().is_attached(), "a detach for another backing file is ignored");
    LoopDevice::open(&path, &file).unwrap().detach().unwrap();
    // The kernel defers the detach while another process, such as udev, has the device open.
    let deadline = Instant::now() + Duration::from_secs(20);
    while !hostio::loopdev::find_by_backing(&file).unwrap().is_empty() {
        assert!(Instant::now() < deadline, "the device is still attached");
        std::thread::sleep(Duration::from_millis(1));
    }
    drop(device);
    assert!(LoopDevice::attach(&file, 100).is_err(), "a block of 100 bytes");
}

const CHILD: &str = "HOLDFAST_TEST_POOL";

/// Not a test of its own: the process that the next test kills.
#[test]
fn writer() {
    let Some(path) = std::env::var_os(CHILD) else { return };
    let pool = PoolFile::open(Path::new(&path)).unwrap();
    let mut ring = Uring::new(64).unwrap();
    let mut out = Vec::new();
    let mut next = 0u64;
    println!("writing");
    loop {
        while ring.in_flight() < 64 {
            let mut data = BufMut::zeroed(65536);
            data.as_mut_slice().chunks_mut(8).for_each(|c| c.copy_from_slice(&next.to_le_bytes()));
            let token = Token { owner: 0, op: 0 };
            let offset = (next * 65536) % SIZE;
            let data = data.freeze();
            ring.submit(token, Op::WriteAt { fd: pool.fd(), offset, data, dsync: false });
            next += 1;
        }
        ring.wait(None, &mut out).unwrap();
        out.drain(..).for_each(|completion| assert_eq!(completion.result, Ok(65536)));
    }
}

#[test]
fn a_killed_owners_writes_do_not_land_after_the_next_one_has_opened() {
    let dir = dir();
    let path = pool_file(dir.path());
    for round in 0..5u32 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "pool::writer", "--nocapture"])
            .env(CHILD, &path)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines =
            std::io::BufRead::lines(std::io::BufReader::new(child.stdout.take().unwrap()));
        assert!(lines.by_ref().any(|line| line.unwrap().contains("writing")));
        assert!(in_use(&path));
        std::thread::sleep(Duration::from_millis(20 + u64::from(round) * 7));
        child.kill().unwrap();
        // The test does not wait for the child here: only the lock shows when its writes have
        // completed.
        let deadline = Instant::now() + Duration::from_secs(20);
        let pool = loop {
            match PoolFile::open(&path) {
                Ok(pool) => break pool,
                Err(HostError::InUse { .. }) => assert!(Instant::now() < deadline),
                Err(error) => panic!("{error}"),
            }
        };
        let mut before = BufMut::with_len(SIZE as usize);
        pool.read_at(0, &mut before).unwrap();
        std::thread::sleep(Duration::from_millis(50));
        let mut after = BufMut::with_len(SIZE as usize);
        pool.read_at(0, &mut after).unwrap();
        let changed = (0..SIZE / BLOCK).find(|block| {
            let range = (block * BLOCK) as usize..((block + 1) * BLOCK) as usize;
            before.as_slice()[range.clone()] != after.as_slice()[range]
        });
        assert_eq!(changed, None, "a block changed under the new owner");
        child.wait().unwrap();
    }
}
