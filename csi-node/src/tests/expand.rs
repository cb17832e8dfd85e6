//! Filesystems that are smaller than their volume, or were left with errors.

use super::fixture::{Fixture, MIB, block, may_resize_ext4, mount, run};
use std::fs;
use std::path::Path;
use tonic::Code;

const GIB: u64 = 1024;

impl Fixture {
    /// Expands a detached volume to `mib` MiB.
    fn enlarge(&self, volume: &str, mib: u64) {
        self.fake.control.state().volumes.get_mut(volume).unwrap().size_bytes = mib * MIB;
    }

    /// Size of the staged filesystem in MiB.
    async fn total(&self, volume: &str) -> u64 {
        self.stats(volume, "stage").await.unwrap().0.total as u64 / MIB
    }

    fn debugfs(&self, volume: &str, request: &str) {
        run("debugfs", &["-w", "-R", request, &self.path(volume).to_string_lossy()]);
    }
}

/// A volume created for a trial may hold production data a year later.
#[tokio::test]
async fn small_filesystem_expands_ten_thousandfold() {
    for (fs_type, size) in [("ext4", 64), ("xfs", 300)] {
        let Some(node) = Fixture::new().await else { return };
        let volume = node.volume(size);
        node.stage(&volume, mount(fs_type)).await.unwrap();
        fs::write(node.path("stage/ledger"), "row 1").unwrap();
        node.unstage(&volume).await.unwrap();
        node.enlarge(&volume, 900 * GIB);
        node.stage(&volume, mount(fs_type)).await.unwrap();
        assert!(node.total(&volume).await > 850 * GIB, "{fs_type}");
        assert_eq!(fs::read(node.path("stage/ledger")).unwrap(), b"row 1");
        if fs_type == "xfs" {
            // Every allocation group costs I/O at each mount after a crash.
            let info = run("xfs_info", &[&node.path("stage").to_string_lossy()]);
            let groups = info.split("agcount=").nth(1).unwrap().split(',').next().unwrap();
            assert!(groups.parse::<u64>().unwrap() < 3300, "{groups} allocation groups");
        }
        node.unstage(&volume).await.unwrap();
        if fs_type == "ext4" {
            run("e2fsck", &["-f", "-n", &node.path(&volume).to_string_lossy()]);
        }
    }
}

/// resize2fs would fail half-way and leave the filesystem marked with errors.
#[tokio::test]
async fn expansion_stops_at_the_resize2fs_limit() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(64);
    node.stage(&volume, block()).await.unwrap();
    run("mkfs.ext4", &["-q", &node.device(&volume).to_string_lossy()]);
    node.unstage(&volume).await.unwrap();
    node.enlarge(&volume, 100 * GIB);
    for _ in 0..2 {
        node.stage(&volume, mount("ext4")).await.unwrap();
        let least = if may_resize_ext4() { 95 * GIB } else { 60 * GIB };
        assert!(node.total(&volume).await > least);
        node.unstage(&volume).await.unwrap();
    }
    run("e2fsck", &["-f", "-n", &node.path(&volume).to_string_lossy()]);
    let events = node.events("FilesystemSmallerThanVolume");
    assert_eq!(events.len(), if may_resize_ext4() { 0 } else { 2 }, "{events:?}");
}

#[tokio::test]
async fn ext4_with_errors_is_repaired_before_it_is_mounted() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(64);
    node.stage(&volume, mount("ext4")).await.unwrap();
    fs::write(node.path("stage/ledger"), "row 1").unwrap();
    fs::write(node.path("stage/lost"), vec![7; 40 * MIB as usize]).unwrap();
    node.unstage(&volume).await.unwrap();
    let checked = || {
        let head = run("dumpe2fs", &["-h", &node.path(&volume).to_string_lossy()]);
        head.lines()
            .find(|line| line.starts_with("Lifetime") || line.starts_with("Last checked"))
            .unwrap()
            .to_owned()
    };
    let before = checked();
    node.stage(&volume, mount("ext4")).await.unwrap();
    node.unstage(&volume).await.unwrap();
    assert_eq!(checked(), before, "a clean one is not checked");

    // A file's inode is gone and its blocks are not free.
    node.debugfs(&volume, "clri lost");
    node.debugfs(&volume, "ssv state 3");
    node.stage(&volume, mount("ext4")).await.unwrap();
    assert_eq!(fs::read(node.path("stage/ledger")).unwrap(), b"row 1");
    let used = node.stats(&volume, "stage").await.unwrap().0.used as u64;
    assert!(used < 10 * MIB, "{used} bytes in use");
    assert_eq!(node.events("FilesystemRepaired").len(), 1);
    node.unstage(&volume).await.unwrap();
    run("e2fsck", &["-f", "-n", &node.path(&volume).to_string_lossy()]);
}

#[tokio::test]
async fn filesystem_that_needs_manual_repair_is_not_mounted() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(64);
    node.stage(&volume, mount("ext4")).await.unwrap();
    node.unstage(&volume).await.unwrap();
    node.debugfs(&volume, "sif <2> mode 0100644");
    node.debugfs(&volume, "ssv state 3");
    let status = node.stage(&volume, mount("ext4")).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    assert!(status.message().contains("Root inode is not a directory"), "{status}");
    assert!(!node.mounted("stage") && node.fake.control.state().attachments.is_empty());
    assert_eq!(node.events("FilesystemDamaged").len(), 1);
}

/// Every kernel since 5.15 must be able to mount the result, whatever the tools' defaults are.
#[tokio::test]
async fn mkfs_uses_fixed_features() {
    let Some(node) = Fixture::new().await else { return };
    let head =
        |volume: &str| fs::read(Path::new(&node.path(volume))).map(|all| all[..4096].to_vec());
    let volume = node.volume(300);
    node.stage(&volume, mount("ext4")).await.unwrap();
    node.unstage(&volume).await.unwrap();
    let words = |bytes: &[u8], at: usize| <[u8; 4]>::try_from(&bytes[at..at + 4]).unwrap();
    let ext4 = head(&volume).unwrap();
    let found = [0x5C, 0x60, 0x64].map(|at| u32::from_le_bytes(words(&ext4, 1024 + at)));
    assert_eq!(found, [0x3c, 0x2c2, 0x46b], "compat, incompat, ro_compat of ext4: {found:x?}");
    let volume = node.volume(300);
    node.stage(&volume, mount("xfs")).await.unwrap();
    node.unstage(&volume).await.unwrap();
    let xfs = head(&volume).unwrap();
    let found = [208, 212, 216].map(|at| u32::from_be_bytes(words(&xfs, at)));
    assert_eq!(found, [0, 0xd, 0xb], "compat, ro_compat, incompat of XFS: {found:x?}");
}
