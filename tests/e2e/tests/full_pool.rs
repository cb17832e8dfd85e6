//! Overcommitted pools: applications get ENOSPC from the filesystem in time, and writes that reach
//! a full pool wait.

use client::api::Attachment;
use e2e::{TIMEOUT, TestLab, eventually, lab_with_pools, volume};
use lab::kubelet::{Claim, Kubelet};
use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_blocking};

const MIB: usize = 1 << 20;
const POOL: u64 = 768 << 20;
/// The neighbour's journal grows to this many bytes, and then starts over. A full pool still offers
/// it about 12 MiB, so one that grew without limit would rightly get ENOSPC on a slow machine.
const JOURNAL: u64 = 4 << 20;

/// The contents of MiB number `at` of a file. Every sector is unique.
fn chunk(at: usize) -> Vec<u8> {
    let sector = |offset: usize| (at * MIB + offset + 1).to_le_bytes().repeat(64);
    (0..MIB).step_by(512).map(sector).collect::<Vec<_>>().concat()
}

/// Writes `chunks` MiB or until ENOSPC, and returns how many were written.
fn fill(path: &Path, chunks: usize) -> usize {
    let mut file = match OpenOptions::new().create(true).truncate(false).write(true).open(path) {
        // XFS needs space for the directory entry too.
        Err(error) if error.kind() == ErrorKind::StorageFull => return 0,
        opened => opened.unwrap(),
    };
    for at in 0..chunks {
        match file.write_all(&chunk(at)) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::StorageFull => return at,
            Err(error) => panic!("chunk {at} of {}: {error}", path.display()),
        }
    }
    file.sync_all().unwrap();
    chunks
}

fn check(path: &Path, chunks: usize) {
    let mut file = File::open(path).unwrap();
    let mut found = vec![0; MIB];
    for at in 0..chunks {
        file.read_exact(&mut found).unwrap();
        assert!(found == chunk(at), "chunk {at} of {} has other contents", path.display());
    }
}

/// Another workload on the same pools that continuously syncs small writes.
struct Neighbour {
    ends: Arc<AtomicBool>,
    work: JoinHandle<Duration>,
}

impl Neighbour {
    fn at(path: PathBuf) -> Self {
        let ends = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&ends);
        let work = spawn_blocking(move || {
            let file = File::create(path.join("journal")).unwrap();
            let mut offset = 0;
            let mut longest = Duration::ZERO;
            while !until.load(Ordering::Relaxed) {
                let begun = std::time::Instant::now();
                file.write_all_at(&[1; 4096], offset).unwrap();
                offset = (offset + 4096) % JOURNAL;
                file.sync_all().unwrap();
                longest = longest.max(begun.elapsed());
                std::thread::sleep(Duration::from_millis(20));
            }
            longest
        });
        Self { ends, work }
    }

    /// Stops the workload, checks that no sync failed, and returns the longest sync time.
    async fn end(self) -> Duration {
        self.ends.store(true, Ordering::Relaxed);
        self.work.await.unwrap()
    }
}

async fn mounted(kubelet: &Kubelet, name: &str, fs_type: &str, size: u64) -> PathBuf {
    let claim = Claim {
        name: name.into(),
        size,
        fs_type: fs_type.into(),
        parameters: HashMap::new(),
        node: 1,
    };
    let volume = kubelet.create_volume(&claim).await.unwrap();
    kubelet.mount(1, &volume, fs_type, TIMEOUT).await.unwrap()
}

/// Creates a raw volume with two replicas that uses `chunks` MiB of both pools.
async fn ballast(lab: &TestLab, chunks: usize) -> String {
    let id = volume(lab, "ballast", 512 << 20).await.unwrap().volume_id;
    let device = lab.local_client(1).unwrap().attach_volume(&id, "").await.unwrap().device;
    spawn_blocking(move || assert_eq!(fill(Path::new(&device), chunks), chunks)).await.unwrap();
    id
}

async fn delete(lab: &TestLab, id: &str) {
    lab.local_client(1).unwrap().detach_volume(id).await.unwrap();
    lab.client(1).unwrap().delete_volume(id).await.unwrap();
}

async fn attachment(lab: &TestLab, id: &str) -> Attachment {
    lab.local_client(1).unwrap().get_attachment(id).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn application_gets_enospc_and_continues_when_space_is_freed() {
    for fs_type in ["ext4", "xfs"] {
        let lab = lab_with_pools(2, POOL).await.unwrap();
        let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
        let ballast = ballast(&lab, 250).await;
        let neighbour = mounted(&kubelet, &format!("n-{fs_type}"), fs_type, 320 << 20).await;
        let neighbour = Neighbour::at(neighbour);
        let file = mounted(&kubelet, fs_type, fs_type, 1 << 30).await.join("file");
        // A writer that starts before the first free space update would block instead, as in the
        // next test.
        eventually("df shows the pool's free space", async || {
            let stat = nix::sys::statvfs::statvfs(file.parent().unwrap())?;
            Ok(stat.blocks_available() * stat.fragment_size() < 550 << 20)
        })
        .await
        .unwrap();
        // A file that grows would get blocks from XFS in advance, which the limit cannot take back
        // (docs/reference/limits-space.md). A sparse file gets each block when it is written.
        File::create(&file).unwrap().set_len(600 << 20).unwrap();
        let path = file.clone();
        let written = spawn_blocking(move || fill(&path, 600)).await.unwrap();
        assert!((100..600).contains(&written), "{fs_type}: {written} MiB in what the ballast left");
        // Writes that exceeded the limit wait for free space, which the deletion provides.
        let path = file.clone();
        let sync = spawn_blocking(move || File::open(path).unwrap().sync_all().unwrap());
        delete(&lab, &ballast).await;
        sync.await.unwrap();
        let path = file.clone();
        spawn_blocking(move || check(&path, written)).await.unwrap();
        eventually("there is free space again", async || {
            let path = file.with_extension("more");
            Ok(spawn_blocking(move || fill(&path, 50)).await? == 50)
        })
        .await
        .unwrap();
        println!(
            "{fs_type}: {written} MiB; the neighbour's longest sync: {:?}",
            neighbour.end().await
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn write_waits_for_free_space_or_a_forced_detach() {
    let lab = lab_with_pools(2, POOL).await.unwrap();
    let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    let ballast = ballast(&lab, 300).await;
    let neighbour = Neighbour::at(mounted(&kubelet, "neighbour", "ext4", 320 << 20).await);
    let client = lab.local_client(1).unwrap();
    let id = volume(&lab, "grows", 1 << 30).await.unwrap().volume_id;
    let device = PathBuf::from(client.attach_volume(&id, "").await.unwrap().device);

    let path = device.clone();
    let writer = spawn_blocking(move || fill(&path, 600));
    let waits = async || Ok(attachment(&lab, &id).await.waiting_writes > 0);
    eventually("its writes wait", waits).await.unwrap();
    assert!(!writer.is_finished());
    assert!(!attachment(&lab, &id).await.full_nodes.is_empty());
    delete(&lab, &ballast).await;
    assert_eq!(writer.await.unwrap(), 600);
    assert_eq!(attachment(&lab, &id).await.waiting_writes, 0);
    println!("the neighbour's longest sync: {:?}", neighbour.end().await);

    // No more space can be freed, so only a forced detach ends the wait.
    let path = device.clone();
    let writer = spawn_blocking(move || {
        let more = ["seek=600", "count=400", "bs=1M", "conv=fsync,notrunc", "if=/dev/urandom"];
        Command::new("dd").args(more).arg(format!("of={}", path.display())).status().unwrap()
    });
    eventually("its writes wait", waits).await.unwrap();
    client.force_detach_volume(&id).await.unwrap();
    assert!(!writer.await.unwrap().success());
    let device = PathBuf::from(client.attach_volume(&id, "").await.unwrap().device);
    spawn_blocking(move || check(&device, 600)).await.unwrap();
}
