//! Tests the lab's network and disk conditions without Holdfast's daemons. Requires root.
//!
//! Durations are checked only against lower bounds, which a slow machine cannot break.

use lab::disk::{self, Mode, Profile};
use lab::layout::Layout;
use lab::net::{self, Filter, Link, Switch};
use lab::process::{in_network_namespace, wait_until};
use lab::state::Registry;
use lab::{down, exec, pool};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

const NODES: u64 = 3;
const TIMEOUT: Duration = Duration::from_secs(120);
/// How long a test watches for something that must not happen.
const QUIET: Duration = Duration::from_millis(200);

fn programs() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_holdfast-lab")).parent().unwrap()
}

/// A lab's namespaces, removed when the test ends.
struct Network(Layout);

impl Drop for Network {
    fn drop(&mut self) {
        let _ = down::lab(&self.0);
    }
}

impl Network {
    fn new(name: &str) -> Self {
        let dir = PathBuf::from(format!("/var/lib/hf-{name}-{}", std::process::id()));
        let network = Self(Registry::default().claim(&dir).unwrap());
        fs::create_dir_all(&dir).unwrap();
        net::create_hub(&network.0).unwrap();
        (1..=NODES).for_each(|node| net::create_node(&network.0, node).unwrap());
        network
    }

    fn on<T: Send>(&self, node: u64, open: impl FnOnce() -> io::Result<T> + Send) -> T {
        let namespace = File::open(Layout::namespace_path(&self.0.namespace(node))).unwrap();
        let entered = || {
            nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            open().unwrap()
        };
        thread::scope(|scope| scope.spawn(entered).join().unwrap())
    }

    /// Sends `count` IP packets of `bytes` bytes, and returns how many arrive.
    fn delivered(&self, from: u64, to: u64, bytes: usize, count: usize) -> usize {
        let bind = |node| self.on(node, || UdpSocket::bind((self.0.address(node), 0)));
        let sender = bind(from);
        let receiver = bind(to);
        receiver.set_read_timeout(Some(QUIET)).unwrap();
        let mut payload = vec![0; bytes - 28];
        for _ in 0..count {
            sender.send_to(&payload, receiver.local_addr().unwrap()).unwrap();
        }
        (0..count).take_while(|_| receiver.recv(&mut payload).is_ok()).count()
    }

    fn passes(&self, from: u64, to: u64, bytes: usize) -> bool {
        wait_until(TIMEOUT, || self.delivered(from, to, bytes, 1) == 1)
    }

    /// The time to connect and to transfer `bytes` bytes over TCP.
    fn transfer(&self, from: u64, to: u64, bytes: usize) -> Duration {
        let listener = self.on(to, || TcpListener::bind((self.0.address(to), 0)));
        let begun = Instant::now();
        let mut sender = self.on(from, || TcpStream::connect(listener.local_addr()?));
        thread::spawn(move || sender.write_all(&vec![7; bytes]));
        let received = io::copy(&mut listener.accept().unwrap().0, &mut io::sink()).unwrap();
        assert_eq!(received, bytes as u64);
        begun.elapsed()
    }

    fn link(&self, node: u64, mbit: Option<u32>, delay_ms: u64) {
        let link = Link { mbit, delay: Duration::from_millis(delay_ms) };
        net::set_link(&self.0, programs(), node, link).unwrap();
    }
}

#[test]
fn a_link_is_limited_in_both_directions_and_delayed() {
    let lab = Network::new("link");
    lab.link(1, Some(16), 1);
    assert!(lab.passes(1, 2, 1500));
    for (from, to) in [(1, 2), (2, 1)] {
        assert!(lab.transfer(from, to, 1_100_000) >= Duration::from_millis(500));
    }
    lab.link(1, None, 100);
    assert!(lab.passes(1, 2, 1500));
    assert!(lab.transfer(1, 2, 1) >= Duration::from_millis(200), "SYN, then data");
    assert_eq!(net::describe(&lab.0).unwrap(), ["link of n1: no rate limit, delay 100ms"]);
    lab.link(1, None, 0);
    assert!(lab.passes(1, 2, 1500));
    let hub = Layout::namespace_path(&lab.0.hub());
    assert!(wait_until(TIMEOUT, || in_network_namespace(&hub).unwrap().is_empty()));
}

#[test]
fn a_filter_drops_frames_of_a_pair_or_a_node() {
    let lab = Network::new("filter");
    let set = |node, peer, filter| net::set_filter(&lab.0, NODES, node, peer, filter).unwrap();
    let narrow = Filter { mtu: Some(1400), ..Filter::default() };
    set(1, Some(2), narrow);
    for delay_ms in [0, 1] {
        lab.link(1, None, delay_ms);
        assert!(lab.passes(1, 2, 1400) && lab.passes(1, 3, 1500) && lab.passes(3, 2, 1500));
        assert_eq!(lab.delivered(1, 2, 1401, 1) + lab.delivered(2, 1, 1401, 1), 0);
    }
    set(2, Some(1), Filter::default());
    set(3, None, narrow);
    assert!(lab.passes(1, 2, 1500));
    assert_eq!(lab.delivered(1, 3, 1500, 1) + lab.delivered(3, 2, 1500, 1), 0);
    set(3, None, Filter { loss_percent: 50.0, mtu: None });
    assert!(wait_until(TIMEOUT, || (30..70).contains(&lab.delivered(2, 3, 100, 100))));
    set(3, None, Filter { loss_percent: 100.0, mtu: None });
    assert_eq!(lab.delivered(2, 3, 100, 100), 0);
}

#[test]
fn the_switch_stops_with_and_without_carrier() {
    let lab = Network::new("switch");
    for (switch, carrier) in [(Switch::Silent, true), (Switch::Off, false)] {
        net::set_switch(&lab.0, NODES, switch).unwrap();
        assert_eq!(lab.delivered(1, 2, 100, 1) + lab.delivered(3, 1, 100, 1), 0);
        let link = exec::run("ip", &["-n", &lab.0.namespace(1), "link", "show", "eth0"]).unwrap();
        assert_eq!(link.contains("LOWER_UP"), carrier, "{link}");
        net::set_switch(&lab.0, NODES, Switch::On).unwrap();
        assert!(lab.passes(1, 2, 100));
    }
}

#[test]
fn a_disk_counts_slows_down_fails_and_stalls_with_the_data_directory() {
    const MIB: u64 = 1 << 20;
    let lab = Network::new("disk");
    let layout = &lab.0;
    let device = disk::create(layout, 1, programs(), 64 * MIB, true).unwrap();
    let write = |path: &Path| {
        let output = format!("of={}", path.display());
        exec::run("dd", &["if=/dev/zero", &output, "bs=4k", "count=3", "oflag=direct,dsync"])
    };
    let zero = || exec::run("blkdiscard", &["-z", "-l", "1M", device.to_str().unwrap()]).unwrap();
    let counters = || disk::status(layout, 1).unwrap().counters;

    disk::set_profile(layout, 1, Profile { flush: QUIET, ..Profile::NVME }).unwrap();
    let begun = Instant::now();
    write(&device).unwrap();
    assert!(begun.elapsed() >= 3 * QUIET);
    assert_eq!((counters().writes, counters().flushes), (3, 3));
    zero();
    assert_eq!((counters().bytes_written, counters().bytes_zeroed), (3 * 4096, MIB));
    disk::set_profile(layout, 1, Profile::SATA_SSD).unwrap();
    zero();
    assert_eq!((counters().bytes_written, counters().bytes_zeroed), (3 * 4096 + MIB, MIB));

    disk::set_mode(layout, 1, Mode::Hangs).unwrap();
    let log = layout.data_dir(1).join("log");
    thread::scope(|scope| {
        let writers = [&device, &log].map(|path| scope.spawn(move || write(path).unwrap()));
        thread::sleep(QUIET);
        let finished = writers.iter().any(|writer| writer.is_finished());
        disk::set_mode(layout, 1, Mode::Healthy).unwrap();
        assert!(!finished);
    });
    disk::set_mode(layout, 1, Mode::Errors).unwrap();
    assert!(write(&device).is_err() && write(&log).is_ok());

    disk::set_mode(layout, 1, Mode::Hangs).unwrap();
    down::lab(layout).unwrap();
    assert!(!pool::loop_devices().unwrap().iter().any(|device| device.is_below(&layout.dir)));
}

#[test]
fn a_bad_sector_fails_reads_until_it_is_written() {
    let lab = Network::new("sector");
    let layout = &lab.0;
    let device = disk::create(layout, 1, programs(), 64 << 20, false).unwrap();
    let input = format!("if={}", device.display());
    let output = format!("of={}", device.display());
    let read = |skip| {
        exec::run("dd", &[&input, "of=/dev/null", "bs=64k", skip, "count=1", "iflag=direct"])
    };

    let sector = disk::BadSector { delay: QUIET, ..disk::BadSector::failing_after(0) };
    disk::add_bad_sector(layout, 1, 100 * 65536 + 4096, sector).unwrap();
    let begun = Instant::now();
    assert!(read("skip=100").is_err() && begun.elapsed() >= QUIET);
    read("skip=101").unwrap();
    exec::run(
        "dd",
        &["if=/dev/zero", &output, "bs=64k", "seek=100", "count=1", "oflag=direct,dsync"],
    )
    .unwrap();
    read("skip=100").unwrap();
    let status = disk::status(layout, 1).unwrap();
    assert_eq!((status.counters.failed_reads, status.bad_sectors), (1, vec![]));
    down::lab(layout).unwrap();
}
