//! The storage systems that are measured (contenders), and how each is started. Each runs in its
//! own lab directory and network namespaces, and is cleaned up like a lab.

use super::hardware::{Hardware, NODES};
use anyhow::{Context as _, Result, ensure};
use client::api::CreateVolumeRequest;
use lab::exec::run;
use lab::layout::Layout;
use lab::state::Registry;
use lab::{Guard, Lab, Plan, daemons, disk, down, net, pool};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long to wait for the merges after a snapshot is deleted.
const MERGE_TIMEOUT: Duration = Duration::from_secs(600);
/// Number of idle volumes in [`Contender::Crowded`].
const IDLE_VOLUMES: u64 = 100;

/// A storage system to measure. They take turns in this order, which puts those that are compared
/// next to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Contender {
    /// A preallocated file.
    File,
    /// A loop device with direct I/O on a preallocated file.
    Bare,
    /// Holdfast with two replicas, and pools on preallocated files.
    Repl2,
    /// Like repl2, with the last release. Its programs are in the directory that
    /// HOLDFAST_BASELINE names.
    Baseline,
    /// Like repl2, without TLS. Runs only if --only names it.
    Plain,
    /// Like repl2, with 100 idle volumes on the same two nodes. Runs only if --only names it.
    Crowded,
    /// QEMU's storage daemon with `quorum` over two NBD exports.
    QemuQuorum,
    /// GlusterFS with two replicas and an arbiter.
    Glusterfs,
    /// Ceph RBD with size=2.
    Ceph,
    /// Holdfast with two replicas on the lab's default pools: loop devices over sparse files.
    LoopPools,
    /// Holdfast with one replica, on a preallocated file.
    Repl1,
    /// QEMU's NBD server, with one replica.
    QemuNbd,
}

impl Contender {
    /// The name used on the command line and in the report.
    pub fn name(self) -> String {
        let value = clap::ValueEnum::to_possible_value(&self);
        value.map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// For a peer (another product), the Holdfast configuration with the same number of replicas.
    pub fn counterpart(self) -> Option<Self> {
        match self {
            Self::QemuQuorum | Self::Glusterfs | Self::Ceph => Some(Self::Repl2),
            Self::QemuNbd => Some(Self::Repl1),
            _ => None,
        }
    }
}

/// The parameters for starting a contender.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// Disk size in bytes.
    pub size: u64,
    /// Whether Holdfast's pools need extra capacity for snapshots.
    pub snapshots: bool,
    /// Whether Holdfast's replicas are both on other nodes than the workload.
    pub remote: bool,
    /// Holdfast's front-end; `None` uses the node's default.
    pub frontend: Option<&'static str>,
    /// [`start`] shapes the links. The disks stay fast until [`Hardware::shape_disks`].
    pub hardware: Hardware,
}

impl Setup {
    pub fn new(size: u64, hardware: Hardware) -> Self {
        Self { size, snapshots: false, remote: false, frontend: None, hardware }
    }
}

/// Error context: the volume was created, but could not be attached.
#[derive(Debug)]
pub struct NotAttached;

impl std::fmt::Display for NotAttached {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("attaching the volume")
    }
}

/// The target of a fio job.
#[derive(Clone, Debug)]
pub enum Disk {
    /// A device or a file.
    Path(PathBuf),
    /// The URI of an NBD export.
    Nbd(String),
}

/// A lab directory and its namespaces. They are removed on drop, or when this process is killed.
pub struct Site {
    pub layout: Layout,
    _guard: Guard,
}

impl Drop for Site {
    fn drop(&mut self) {
        if let Err(error) = down::lab(&self.layout) {
            eprintln!("bench: {error:#}");
        }
    }
}

/// A running contender.
pub struct Running {
    pub site: Site,
    pub device: PathBuf,
    pub socket: Option<Disk>,
    /// Set only for Holdfast.
    pub volume: Option<Volume>,
}

/// A volume that is attached on node 1 of its lab.
pub struct Volume {
    pub lab: Lab,
    pub id: String,
    pub frontend: String,
}

impl Volume {
    /// Fails if the replicas differ.
    pub async fn compare(&self) -> Result<()> {
        let found = self.lab.local_client(1)?.compare_replicas(&self.id).await?;
        ensure!(found.different_blocks == 0, "the replicas differ after a resync: {found:?}");
        Ok(())
    }

    /// Waits until each replica allocates at most `size` bytes again, after the last snapshot was
    /// deleted.
    pub async fn await_merges(&self, size: u64) -> Result<()> {
        let begun = Instant::now();
        for node in [1, 2] {
            let node = self.lab.local_client(node)?;
            loop {
                let pool = node.get_statistics().await?.pools.pop().unwrap_or_default();
                let taken: u64 = pool.replicas.iter().map(|replica| replica.allocated_bytes).sum();
                if taken <= size {
                    break;
                }
                ensure!(
                    begun.elapsed() < MERGE_TIMEOUT,
                    "a replica still allocates {taken} bytes after {MERGE_TIMEOUT:?}"
                );
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(())
    }
}

/// Starts `contender` in `dir`.
pub async fn start(contender: Contender, dir: &Path, setup: Setup) -> Result<Running> {
    match contender {
        Contender::Repl2
        | Contender::Baseline
        | Contender::Plain
        | Contender::Crowded
        | Contender::Repl1
        | Contender::LoopPools => holdfast(contender, dir, setup).await,
        _ => {
            let guard = guard_of_new(dir)?;
            other(contender, Site { layout: Registry::default().claim(dir)?, _guard: guard }, setup)
        }
    }
}

fn guard_of_new(dir: &Path) -> Result<Guard> {
    ensure!(!dir.exists(), "{} already exists; remove it or choose another --dir", dir.display());
    Guard::of(dir)
}

/// Starts the nodes of a contender that is Holdfast, without a volume.
pub async fn start_lab(contender: Contender, dir: &Path, setup: Setup) -> Result<(Site, Lab)> {
    let guard = guard_of_new(dir)?;
    let size = setup.size;
    let mut programs = None;
    if contender == Contender::Baseline {
        let directory = std::env::var_os("HOLDFAST_BASELINE")
            .context("set HOLDFAST_BASELINE to the output of scripts/baseline")?;
        programs = Some(fs::canonicalize(directory).context("HOLDFAST_BASELINE")?);
    }
    let plan = Plan {
        // Redirect extents may take a third of a pool
        // (docs/internals/decisions/redirect-on-write.md). The node plugin limits a filesystem's
        // free space to that of the pools, and fio has written the whole volume before the database
        // is created on it.
        pool_bytes: if setup.snapshots { 4 * size } else { size + size / 2 },
        preallocated: is_preallocated(contender, setup),
        disks: setup.hardware.has_disks(),
        plain: contender == Contender::Plain,
        programs,
        ..Plan::new(dir.to_owned(), NODES)
    };
    let up = Lab::up(&plan).await;
    let site = Lab::open(dir).map(|lab| Site { layout: lab.layout, _guard: guard });
    let lab = up?;
    let site = site?;
    setup.hardware.shape_links(&site.layout)?;
    reset_next_loop_device()?;
    Ok((site, lab))
}

/// Gives the loop device that the volume will get the settings of a new one. Release 0.4.0 would otherwise
/// run with those of an earlier lab, which was killed before it could restore them.
fn reset_next_loop_device() -> Result<()> {
    let device = run("losetup", &["--find"])?;
    let queue =
        Path::new("/sys/block").join(device.trim().trim_start_matches("/dev/")).join("queue");
    fs::write(queue.join("read_ahead_kb"), "128")?;
    // -1 selects the default. Not every kernel has this setting.
    let _ = fs::write(queue.join("wbt_lat_usec"), "-1");
    Ok(())
}

fn is_preallocated(contender: Contender, setup: Setup) -> bool {
    contender != Contender::LoopPools && !setup.hardware.has_disks()
}

async fn holdfast(contender: Contender, dir: &Path, setup: Setup) -> Result<Running> {
    let (site, lab) = start_lab(contender, dir, setup).await?;
    let request = CreateVolumeRequest {
        name: "bench".into(),
        size_bytes: setup.size,
        repl: if contender == Contender::Repl1 { 1 } else { 2 },
        preferred_nodes: if setup.remote { vec![2, 3] } else { vec![1, 2] },
        ..CreateVolumeRequest::default()
    };
    for n in (0..IDLE_VOLUMES).filter(|_| contender == Contender::Crowded) {
        let idle = CreateVolumeRequest {
            name: format!("idle-{n}"),
            size_bytes: 1 << 20,
            ..request.clone()
        };
        let id = lab.client(1)?.create_volume(idle).await?.volume_id;
        lab.local_client(1 + n % 2)?.attach_volume(&id, "").await?;
    }
    let id = lab.client(1)?.create_volume(request).await?.volume_id;
    let frontend = setup.frontend.unwrap_or_default();
    let attached = lab.local_client(1)?.attach_volume(&id, frontend).await.context(NotAttached)?;
    let socket = Disk::Nbd(format!("nbd+unix:///{id}?socket={}", attached.nbd_socket));
    Ok(Running {
        site,
        device: attached.device.into(),
        socket: is_preallocated(contender, setup).then_some(socket),
        volume: Some(Volume { lab, id, frontend: attached.frontend }),
    })
}

fn other(contender: Contender, site: Site, setup: Setup) -> Result<Running> {
    let layout = &site.layout;
    let size = setup.size;
    net::create_hub(layout)?;
    for node in 1..=NODES {
        net::create_node(layout, node)?;
        fs::create_dir_all(layout.log_dir(node))?;
    }
    setup.hardware.shape_links(layout)?;
    let home = layout.dir.join("peer");
    let disk = match contender {
        Contender::Bare | Contender::File if setup.hardware.has_disks() => {
            emulated_disk(layout, 1, size)?
        }
        Contender::Bare | Contender::File => pool::preallocate(layout, 1, size)?,
        _ => peer(contender, layout, &home, setup)?,
    };
    let device =
        if disk.is_file() && contender != Contender::File { pool::attach(&disk)? } else { disk };
    let socket = home.join("nbd.sock");
    let socket =
        socket.exists().then(|| Disk::Nbd(format!("nbd+unix:///?socket={}", socket.display())));
    Ok(Running { site, device, socket, volume: None })
}

fn emulated_disk(layout: &Layout, node: u64, bytes: u64) -> Result<PathBuf> {
    disk::create(layout, node, &daemons::programs()?, bytes, false)
}

/// Runs the contender's script (see peers/functions) in `home`. Returns the file or device that it
/// serves.
fn peer(contender: Contender, layout: &Layout, home: &Path, setup: Setup) -> Result<PathBuf> {
    /// For the peers' own metadata.
    const EXTRA_BYTES: u64 = 3 << 30;
    fs::create_dir(home)?;
    for node in (1..=2).filter(|_| setup.hardware.has_disks()) {
        let device = emulated_disk(layout, node, setup.size + EXTRA_BYTES)?;
        std::os::unix::fs::symlink(device, home.join(format!("disk{node}")))?;
    }
    let namespace = Layout::namespace_path(&layout.namespace(1)).display().to_string();
    let args = [
        format!("--net={namespace}"),
        format!("--wd={}", home.display()),
        format!("{}/peers/{}", env!("CARGO_MANIFEST_DIR"), contender.name()),
        setup.size.to_string(),
        layout.address(1).to_string(),
        namespace,
        setup.hardware.has_links().to_string(),
    ];
    run("nsenter", &args)
        .with_context(|| fs::read_to_string(home.join("log")).unwrap_or_default())?;
    Ok(home.join("mount/disk").canonicalize()?)
}
