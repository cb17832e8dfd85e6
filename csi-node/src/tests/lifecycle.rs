//! The normal lifecycle of a volume: stage, publish, write, expand, unpublish, unstage.

use super::fixture::{Fixture, MIB, block, may_resize_ext4, mount, mount_mode, run};
use crate::content;
use proto::csi::volume_capability::access_mode::Mode;
use std::fs;
use std::os::unix::fs::FileExt;
use tonic::Code;

/// Runs the lifecycle of a filesystem volume. Sizes are in MiB.
async fn lifecycle(fs_type: &str, size: u64, expanded: u64) {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(size);
    let limited = || !node.fake.control.state().unlimited.contains(&volume);
    node.stage(&volume, mount(fs_type)).await.unwrap();
    assert!(!limited(), "I/O limits do not apply during staging");
    for _ in 0..2 {
        node.stage(&volume, mount(fs_type)).await.unwrap();
        node.publish(&volume, "pod", mount(fs_type), false).await.unwrap();
        assert!(limited());
    }
    let table = hostio::mountinfo::MountTable::read().unwrap();
    assert_eq!(table.at(&node.path("stage")).count(), 1, "staged twice");
    assert_eq!(table.at(&node.path("pod")).count(), 1, "published twice");
    assert_eq!(table.top(&node.path("pod")).unwrap().fs_type, fs_type);
    fs::write(node.path("pod/ledger"), "row 1").unwrap();

    // A second pod, reading only.
    node.publish(&volume, "reader", mount(fs_type), true).await.unwrap();
    node.publish(&volume, "reader", mount(fs_type), true).await.unwrap();
    assert_eq!(fs::read(node.path("reader/ledger")).unwrap(), b"row 1");
    let error = fs::write(node.path("reader/ledger"), "row 2").unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ReadOnlyFilesystem);
    let status = node.publish(&volume, "reader", mount(fs_type), false).await.unwrap_err();
    assert_eq!(status.code(), Code::AlreadyExists, "{status}");
    fs::write(node.path("pod/ledger"), "row 2").unwrap();

    let (before, kinds) = node.stats(&volume, "pod").await.unwrap();
    assert_eq!(kinds, 2, "bytes and inodes");
    assert!(
        before.total as u64 > size * MIB / 2 && before.total as u64 <= size * MIB,
        "{before:?}"
    );
    assert!(before.used > 0 && before.available > 0 && before.available < before.total);
    if fs_type == "ext4" && !may_resize_ext4() {
        eprintln!(
            "SKIPPED: expanding a mounted ext4 needs CAP_SYS_RESOURCE, which is missing here"
        );
        let status = node.expand(&volume, "pod", expanded).await.unwrap_err();
        assert!(status.message().contains("Permission denied"), "{status}");
    } else {
        for _ in 0..2 {
            assert_eq!(node.expand(&volume, "pod", expanded).await.unwrap(), expanded);
        }
        let (after, _) = node.stats(&volume, "stage").await.unwrap();
        let gained = (after.total - before.total) as u64;
        assert!(gained > (expanded - size) * MIB * 8 / 10, "grew by {gained} bytes only");
    }

    assert!(limited(), "I/O limits apply again after the expansion");

    // Unstage fails while the volume is published.
    let status = node.unstage(&volume).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(status.message().contains("still published at"), "{status}");
    for target in ["pod", "reader", "reader"] {
        node.unpublish(&volume, target).await.unwrap();
        assert!(!node.path(target).exists());
    }
    for _ in 0..2 {
        node.unstage(&volume).await.unwrap();
        assert!(!node.mounted("stage"));
    }
    assert!(node.fake.control.state().attachments.is_empty());

    // It is formatted once only.
    node.stage(&volume, mount("")).await.unwrap();
    assert_eq!(fs::read(node.path("stage/ledger")).unwrap(), b"row 2");
    node.unstage(&volume).await.unwrap();
}

#[tokio::test]
async fn ext4_from_stage_to_unstage() {
    lifecycle("ext4", 32, 64).await;
}

#[tokio::test]
async fn xfs_from_stage_to_unstage() {
    lifecycle("xfs", 300, 340).await;
}

#[tokio::test]
async fn a_new_filesystem_costs_little_of_a_thin_volume() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(1024);
    node.stage(&volume, mount("ext4")).await.unwrap();
    node.unstage(&volume).await.unwrap();
    use std::os::unix::fs::MetadataExt;
    let written = fs::metadata(node.path(&volume)).unwrap().blocks() * 512;
    assert!(written < 8 * MIB, "{written} bytes");
    // The filesystem is consistent: every range that mkfs assumed to be zeros was zeros.
    run("e2fsck", &["-f", "-n", &node.path(&volume).to_string_lossy()]);
}

#[tokio::test]
async fn block_volumes() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(16);
    for _ in 0..2 {
        node.stage(&volume, block()).await.unwrap();
        node.publish(&volume, "disk", block(), false).await.unwrap();
    }
    assert!(!node.mounted("stage"));
    let disk = fs::OpenOptions::new().read(true).write(true).open(node.path("disk")).unwrap();
    disk.write_all_at(&[7; 4096], 4096).unwrap();
    disk.sync_all().unwrap();
    drop(disk);
    let (usage, kinds) = node.stats(&volume, "disk").await.unwrap();
    assert_eq!((usage.total as u64, kinds), (16 * MIB, 1));
    assert_eq!(node.expand(&volume, "disk", 32).await.unwrap(), 32);
    let size = run("blockdev", &["--getsize64", &node.path("disk").to_string_lossy()]);
    assert_eq!(size, (32 * MIB).to_string());
    assert_eq!(node.expand(&volume, "stage", 48).await.unwrap(), 48);
    assert_eq!(node.stats(&volume, "stage").await.unwrap().0.total as u64, 48 * MIB);
    assert_eq!(node.expand(&volume, "elsewhere", 48).await.unwrap_err().code(), Code::NotFound);
    let status = node.unstage(&volume).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    node.unpublish(&volume, "disk").await.unwrap();
    assert!(!node.path("disk").exists());
    node.unstage(&volume).await.unwrap();
    assert!(node.fake.control.state().attachments.is_empty());
}

#[tokio::test]
async fn a_reader_only_volume_is_read_only_from_the_stage_on() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    let capability = || mount_mode("ext4", Mode::SingleNodeReaderOnly);
    node.stage(&volume, capability()).await.unwrap();
    node.publish(&volume, "pod", capability(), false).await.unwrap();
    for place in ["stage/x", "pod/x"] {
        let error = fs::write(node.path(place), "x").unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ReadOnlyFilesystem, "{place}");
    }
}

#[tokio::test]
async fn single_writer_mode_allows_one_pod() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    let single = || mount_mode("ext4", Mode::SingleNodeSingleWriter);
    node.stage(&volume, single()).await.unwrap();
    node.publish(&volume, "pod", single(), false).await.unwrap();
    node.publish(&volume, "pod", single(), false).await.unwrap();
    let status = node.publish(&volume, "second", single(), false).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(!node.path("second").exists());
    node.unpublish(&volume, "pod").await.unwrap();
    node.publish(&volume, "second", single(), false).await.unwrap();
}

#[tokio::test]
async fn interrupted_mkfs_is_restarted() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(64);
    // A crash during mkfs leaves the markers and some of the metadata.
    node.stage(&volume, block()).await.unwrap();
    let device = node.device(&volume);
    let id = volume.parse().unwrap();
    content::mark(id, &device, &Default::default()).await.unwrap();
    let disk = fs::OpenOptions::new().write(true).open(&device).unwrap();
    disk.write_all_at(b"half of a group descriptor", 4096).unwrap();
    drop(disk);
    node.stage(&volume, mount("ext4")).await.unwrap();
    fs::write(node.path("stage/ledger"), "row 1").unwrap();
    node.unstage(&volume).await.unwrap();
    node.stage(&volume, mount("ext4")).await.unwrap();
    assert_eq!(fs::read(node.path("stage/ledger")).unwrap(), b"row 1");
    node.unstage(&volume).await.unwrap();
}

#[tokio::test]
async fn paths_may_go_through_links_but_not_be_one() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    node.stage(&volume, mount("ext4")).await.unwrap();
    fs::create_dir(node.path("real")).unwrap();
    std::os::unix::fs::symlink(node.path("real"), node.path("link")).unwrap();
    for _ in 0..2 {
        node.publish(&volume, "link/pod", mount("ext4"), false).await.unwrap();
    }
    assert!(node.mounted("real/pod"));
    let status = node.publish(&volume, "link", mount("ext4"), false).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    node.unpublish(&volume, "link/pod").await.unwrap();
    assert!(!node.path("real/pod").exists());
    node.unstage(&volume).await.unwrap();
}

#[tokio::test]
async fn read_only_block_volume_refuses_writes_beside_a_writer() {
    let Some(mut node) = Fixture::new().await else { return };
    let volume = node.volume(16);
    node.stage(&volume, block()).await.unwrap();
    let device = node.device(&volume);
    let views = || hostio::loopdev::find_by_backing(&device).unwrap();
    for _ in 0..2 {
        node.publish(&volume, "reader", block(), true).await.unwrap();
        node.publish(&volume, "writer", block(), false).await.unwrap();
        node.restart();
    }
    let [view] = &views()[..] else { panic!("{:?}", views()) };
    for (target, read_only) in [("reader", false), ("writer", true)] {
        let status = node.publish(&volume, target, block(), read_only).await.unwrap_err();
        assert_eq!(status.code(), Code::AlreadyExists, "{status}");
    }
    fs::write(node.path("writer"), "row 1").unwrap();
    fs::write(node.path("reader"), "row 2").unwrap_err();
    node.expand(&volume, "reader", 32).await.unwrap();
    let read = fs::read(node.path("reader")).unwrap();
    assert_eq!((&read[..5], read.len() as u64), (&b"row 1"[..], 32 * MIB));
    node.unpublish(&volume, "writer").await.unwrap();
    assert_eq!(node.unstage(&volume).await.unwrap_err().code(), Code::FailedPrecondition);

    // Another process, such as udev, may have a device open for a moment.
    let removed = async |view: &std::path::PathBuf| {
        let gone = async {
            while views().contains(view) {
                tokio::time::sleep(core::time::Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(core::time::Duration::from_secs(60), gone).await.unwrap();
    };
    node.unpublish(&volume, "reader").await.unwrap();
    removed(view).await;
    let interrupted = crate::read_only::create(&device, &node.service.bounded).await.unwrap();
    node.unstage(&volume).await.unwrap();
    removed(&interrupted).await;
}

#[tokio::test]
async fn blank_block_device_is_sampled_without_read_ahead() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(512);
    node.stage(&volume, block()).await.unwrap();
    let device = node.device(&volume);
    let bytes_read = || {
        let path = format!("/sys/block/{}/stat", device.file_name().unwrap().display());
        let counters = fs::read_to_string(path).unwrap();
        counters.split_whitespace().nth(2).unwrap().parse::<u64>().unwrap() * 512
    };
    let before = bytes_read();
    let bounded = &node.service.bounded;
    let found = crate::content::inspect(volume.parse().unwrap(), &device, None, bounded).await;
    assert!(matches!(found, Ok(crate::content::Content::Blank)));
    let read = bytes_read() - before;
    assert!(read < 128 * MIB, "{read} bytes for 64 MiB of samples");
}
