//! 512-byte sectors: filesystem images that use them can be imported and mounted, and concurrent
//! writes to neighbouring sectors of one block all survive.

use e2e::{Stamper, TIMEOUT, differing_blocks, eventually, in_sync, lab, volume};
use lab::exec::run;
use lab::kubelet::{Claim, Kubelet};
use nix::sys::signal::Signal;
use std::collections::HashMap;
use std::fs;
use std::path::Path;

/// The number of blocks that eight writers share. Each writer owns one sector of every block.
const SHARED: u64 = 24;

/// Creates a filesystem image of `size` bytes, as from another driver's volume, with `content` in
/// the file "kept".
fn image(path: &Path, size: u64, mkfs: &[&str], content: &[u8]) {
    let text = path.to_str().unwrap();
    let mount = path.with_extension("mount");
    fs::File::create(path).unwrap().set_len(size).unwrap();
    run(mkfs[0], &[&mkfs[1..], &[text]].concat()).unwrap();
    fs::create_dir(&mount).unwrap();
    run("mount", &["-o", "loop", text, mount.to_str().unwrap()]).unwrap();
    let written = fs::write(mount.join("kept"), content);
    run("umount", &[mount.to_str().unwrap()]).unwrap();
    written.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn raw_images_of_other_volumes_are_copied_in_and_mounted() {
    let lab = lab(3).await.unwrap();
    let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    let engine = lab.local_client(1).unwrap();
    let content: Vec<u8> =
        (0..3_000_017_u32).map(|at| (at.wrapping_mul(0x9e37_79b9) >> 24) as u8).collect();
    for (fs_type, mkfs) in [
        ("ext4", &["mkfs.ext4", "-q", "-b", "1024"][..]),
        ("xfs", &["mkfs.xfs", "-q", "-s", "size=512"][..]),
    ] {
        let size = 320 << 20;
        let source = lab.layout.dir.join(fs_type);
        image(&source, size, mkfs, &content);
        let claim = Claim {
            name: format!("pvc-{fs_type}"),
            size,
            fs_type: fs_type.into(),
            parameters: HashMap::from([("repl".into(), "2".into())]),
            node: 1,
        };
        let volume = kubelet.create_volume(&claim).await.unwrap();
        let id = &volume.volume_id;
        let device = engine.attach_volume(id, "").await.unwrap().device;
        run("blkdiscard", &[&device]).unwrap();
        let from = format!("if={}", source.display());
        let to = format!("of={device}");
        run("dd", &[from.as_str(), &to, "bs=1M", "conv=sparse,fsync", "status=none"]).unwrap();
        engine.detach_volume(id).await.unwrap();

        let target = kubelet.mount(1, &volume, fs_type, TIMEOUT).await.unwrap();
        assert!(fs::read(target.join("kept")).unwrap() == content, "{fs_type}");
        // Metadata and small files are written in the filesystem's own small block size.
        for name in 0..200 {
            fs::write(target.join(name.to_string()), name.to_string()).unwrap();
        }
        assert_eq!(differing_blocks(&lab, 1, &engine, id, 2).await.unwrap(), 0, "{fs_type}");
        kubelet.unmount(1, &volume, TIMEOUT).await.unwrap();
        let target = kubelet.mount(2, &volume, fs_type, TIMEOUT).await.unwrap();
        assert!(fs::read(target.join("kept")).unwrap() == content, "{fs_type}");
        for name in 0..200 {
            let found = fs::read_to_string(target.join(name.to_string())).unwrap();
            assert_eq!(found, name.to_string(), "{fs_type}");
        }
        kubelet.unmount(2, &volume, TIMEOUT).await.unwrap();
    }
}

/// The writes continue through restarts of the local daemon, after which the kernel resends
/// unanswered requests, and through the resync of the other replica.
#[tokio::test(flavor = "multi_thread")]
async fn neighbouring_sectors_that_are_written_at_once_all_survive() {
    let lab = lab(3).await.unwrap();
    let id = volume(&lab, "neighbours", 64 << 20).await.unwrap().volume_id;
    let engine = lab.local_client(1).unwrap();
    let device = engine.attach_volume(&id, "").await.unwrap().device;
    let device = Path::new(&device);
    let writers: Vec<Stamper> =
        (0..8).map(|sector| Stamper::in_sector(sector, device, SHARED).unwrap()).collect();
    for node in [1, 2, 1] {
        wait_for_progress(&writers).await;
        e2e::restart_replicator(&lab, node, Signal::SIGKILL).await.unwrap();
        wait_for_progress(&writers).await;
        in_sync(&lab, 1, &id).await.unwrap();
    }
    for writer in writers {
        let written = writer.stop().unwrap();
        assert_eq!((written.error.as_deref(), written.len() as u64), (None, SHARED));
        written.check(device).unwrap();
    }
    assert_eq!(differing_blocks(&lab, 1, &engine, &id, 2).await.unwrap(), 0);
    engine.detach_volume(&id).await.unwrap();
}

async fn wait_for_progress(writers: &[Stamper]) {
    let before: Vec<u64> = writers.iter().map(Stamper::writes).collect();
    eventually("all writers write", || async {
        Ok(writers.iter().zip(&before).all(|(writer, before)| writer.writes() > before + 50))
    })
    .await
    .unwrap();
}
