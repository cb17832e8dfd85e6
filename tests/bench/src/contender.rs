//! Who is measured, and how each is brought up. Each lives in a lab's directory and namespaces, and is removed as a lab is.

use anyhow::{Context as _, Result, ensure};
use client::api::CreateVolumeRequest;
use lab::exec::run;
use lab::layout::Layout;
use lab::process::wait_until;
use lab::state::Registry;
use lab::{Guard, Lab, Plan, daemons, down, net, pool};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Patience with the merges after a snapshot.
const MERGES: Duration = Duration::from_secs(600);
/// The other volumes of [`Contender::Crowded`].
const CROWD: u64 = 100;

/// A kind of storage. They take their turns in this order, next to those that they are compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Contender {
    /// A preallocated file.
    File,
    /// FUSE and a loop device over two files, and nothing else: the limit of two copies by this front-end.
    Floor,
    /// The same with the second file behind a TCP connection: writes at depth 1 and of 1 MiB, and other rows if --rows names them.
    FloorTcp,
    /// A loop device with direct I/O on a preallocated file: the limit.
    Bare,
    /// Holdfast with two copies, pools on preallocated files.
    Repl2,
    /// The same without TLS; only if --only names it.
    Plain,
    /// The same as repl2 beside a hundred idle volumes on its two nodes; only if --only names it.
    Crowded,
    /// QEMU's storage daemon with `quorum` over two NBD exports.
    QemuQuorum,
    /// GlusterFS with two copies and an arbiter.
    Glusterfs,
    /// Ceph RBD with size=2.
    Ceph,
    /// Holdfast with two copies on the lab's usual pools: loop devices over sparse files.
    LoopPools,
    /// Holdfast with one copy, on a preallocated file.
    Repl1,
    /// QEMU's NBD server: one copy.
    QemuNbd,
}

impl Contender {
    /// As on the command line and in the report.
    pub fn name(self) -> String {
        let value = clap::ValueEnum::to_possible_value(&self);
        value.map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Of a peer: Holdfast with as many copies.
    pub fn rival(self) -> Option<Self> {
        match self {
            Self::QemuQuorum | Self::Glusterfs | Self::Ceph => Some(Self::Repl2),
            Self::QemuNbd => Some(Self::Repl1),
            _ => None,
        }
    }
}

/// How a contender is brought up.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// Bytes of its disk.
    pub size: u64,
    /// Whether Holdfast's pools get room for them.
    pub snapshots: bool,
    /// Holdfast's; `None` leaves it to the node.
    pub frontend: Option<&'static str>,
}

/// Context of an error: the volume was made, but no device for it.
#[derive(Debug)]
pub struct NotAttached;

impl std::fmt::Display for NotAttached {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("attaching the volume")
    }
}

/// What fio is pointed at.
#[derive(Clone, Debug)]
pub enum Disk {
    /// A device or a file.
    Path(PathBuf),
    /// The URI of an NBD export.
    Nbd(String),
}

/// A directory and namespaces that go when it is dropped, or when this process is killed.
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

/// A contender that serves.
pub struct Running {
    pub site: Site,
    pub device: PathBuf,
    pub socket: Option<Disk>,
    /// Of Holdfast.
    pub volume: Option<Volume>,
}

/// A volume that is attached on node 1 of its lab.
pub struct Volume {
    pub lab: Lab,
    pub id: String,
    pub frontend: String,
}

impl Volume {
    /// Fails if its copies differ.
    pub async fn compare(&self) -> Result<()> {
        let found = self.lab.local_client(1)?.compare_replicas(&self.id).await?;
        ensure!(found.different_blocks == 0, "the copies differ after a resync: {found:?}");
        Ok(())
    }

    /// Waits until its copies take no more than its `size` again, after its last snapshot was deleted.
    pub async fn await_merges(&self, size: u64) -> Result<()> {
        let begun = Instant::now();
        for node in [1, 2] {
            let node = self.lab.local_client(node)?;
            loop {
                let pool = node.get_statistics().await?.pool.unwrap_or_default();
                let taken: u64 = pool.replicas.iter().map(|copy| copy.allocated_bytes).sum();
                if taken <= size {
                    break;
                }
                ensure!(begun.elapsed() < MERGES, "a copy takes {taken} bytes after {MERGES:?}");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(())
    }
}

/// Brings `contender` up in `dir`.
pub async fn start(contender: Contender, dir: &Path, setup: Setup) -> Result<Running> {
    ensure!(
        !dir.exists(),
        "{} exists; accepted: a --dir whose directories can be made",
        dir.display()
    );
    let guard = Guard::of(dir)?;
    match contender {
        Contender::Repl2
        | Contender::Plain
        | Contender::Crowded
        | Contender::Repl1
        | Contender::LoopPools => holdfast(contender, dir, setup, guard).await,
        _ => other(
            contender,
            Site { layout: Registry::default().claim(dir)?, _guard: guard },
            setup.size,
        ),
    }
}

async fn holdfast(contender: Contender, dir: &Path, setup: Setup, guard: Guard) -> Result<Running> {
    let size = setup.size;
    let plan = Plan {
        // A third of a pool may be overlays (decision 40). The node plugin lets a filesystem promise only what is free in the pools,
        // and fio has filled the volume before the database is made on it.
        pool_bytes: if setup.snapshots { 4 * size } else { size + size / 2 },
        preallocated: contender != Contender::LoopPools,
        plain: contender == Contender::Plain,
        ..Plan::new(dir.to_owned(), 3)
    };
    let up = Lab::up(&plan).await;
    let site = Lab::open(dir).map(|lab| Site { layout: lab.layout, _guard: guard });
    let (lab, site) = (up?, site?);
    let request = CreateVolumeRequest {
        name: "bench".into(),
        size_bytes: size,
        repl: if contender == Contender::Repl1 { 1 } else { 2 },
        preferred_nodes: vec![1, 2],
        ..CreateVolumeRequest::default()
    };
    for n in (0..CROWD).filter(|_| contender == Contender::Crowded) {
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
        socket: plan.preallocated.then_some(socket),
        volume: Some(Volume { lab, id, frontend: attached.frontend }),
    })
}

fn other(contender: Contender, site: Site, size: u64) -> Result<Running> {
    let layout = &site.layout;
    net::make_hub(layout)?;
    net::make_node(layout, 1)?;
    fs::create_dir_all(layout.log_dir(1))?;
    let home = layout.dir.join("peer");
    let file = if contender.rival().is_some() {
        fs::create_dir(&home)?;
        let words = [
            format!("--net={}", Layout::namespace_path(&layout.namespace(1)).display()),
            format!("--wd={}", home.display()),
            format!("{}/peers/{}", env!("CARGO_MANIFEST_DIR"), contender.name()),
            size.to_string(),
            layout.address(1).to_string(),
        ];
        run("nsenter", &words)
            .with_context(|| fs::read_to_string(home.join("log")).unwrap_or_default())?;
        home.join("mount/disk")
    } else if matches!(contender, Contender::Floor | Contender::FloorTcp) {
        floor(contender, layout, size)?
    } else {
        pool::preallocate(layout, 1, size)?
    };
    let device = if contender == Contender::File { file } else { pool::attach(&file)? };
    let socket = home.join("nbd.sock");
    let socket =
        socket.exists().then(|| Disk::Nbd(format!("nbd+unix:///?socket={}", socket.display())));
    Ok(Running { site, device, socket, volume: None })
}

/// Starts this program as the floor's server; returns the file that it serves.
fn floor(contender: Contender, layout: &Layout, size: u64) -> Result<PathBuf> {
    let mount = layout.dir.join("mount");
    fs::create_dir(&mount)?;
    fs::create_dir(layout.node_dir(2))?;
    let [first, second] = [1, 2].map(|node| pool::preallocate(layout, node, size));
    let words = [
        format!("--only={}", contender.name()).into(),
        "--serve".into(),
        mount.clone().into(),
        first?.into(),
        second?.into(),
    ];
    daemons::spawn(
        &layout.namespace(1),
        &std::env::current_exe()?,
        &words,
        &layout.log_dir(1).join("floor.log"),
    )?;
    let disk = mount.join("disk");
    ensure!(
        wait_until(Duration::from_secs(30), || disk.exists()),
        daemons::last_words(layout, 1, "floor")
    );
    Ok(disk)
}
