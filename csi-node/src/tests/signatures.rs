//! Devices that carry foreign signatures, with or without a filesystem.

use super::fixture::{Fixture, MIB, mount, run};
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use tonic::Code;

/// Bytes and where they go on a device of this size.
type Stamp = (&'static str, fn(u64) -> Vec<(u64, Vec<u8>)>);

/// Signatures that blkid detects, as they may occur in a volume's files or free space.
const STAMPS: [Stamp; 4] = [
    ("labels of ZFS", |size| {
        let uberblock = [0x00ba_b10c_u64, 5000, 1].map(u64::to_le_bytes).concat();
        let labels = [size - 512 * 1024, size - 256 * 1024];
        let places =
            labels.into_iter().flat_map(|label| (0..128).map(move |n| label + 131_072 + n * 1024));
        places.map(|at| (at, uberblock.clone())).collect()
    }),
    ("a RAID's superblock at the end", |size| {
        let words = [0xa92b_4efc_u32, 0, 90, 0, 0, 0x0101_0101];
        vec![((size & !65_535) - 65_536, words.map(u32::to_le_bytes).concat())]
    }),
    ("btrfs at 64 KiB", |_| vec![(65_536 + 64, b"_BHRfS_M".to_vec())]),
    ("swap", |_| vec![(4086, b"SWAPSPACE2".to_vec())]),
];

/// Writes only over zeros, so that no filesystem is damaged.
fn stamp(device: &Path, what: Vec<(u64, Vec<u8>)>) {
    let file = OpenOptions::new().read(true).write(true).open(device).unwrap();
    for (at, bytes) in what {
        let mut there = vec![1; bytes.len()];
        file.read_exact_at(&mut there, at).unwrap();
        assert!(there.iter().all(|byte| *byte == 0), "{at}");
        file.write_all_at(&bytes, at).unwrap();
    }
}

#[tokio::test]
async fn filesystem_is_found_despite_foreign_signatures() {
    for (fs_type, mib) in [("ext4", 64), ("xfs", 300)] {
        let Some(node) = Fixture::new().await else { return };
        // The XFS superblock covers the whole first block and has a checksum.
        let possible = |name: &str| fs_type == "ext4" || name != "swap";
        for (name, what) in STAMPS.into_iter().filter(|(name, _)| possible(name)) {
            let volume = node.volume(mib);
            let file = node.path(&volume);
            node.stage(&volume, mount(fs_type)).await.unwrap();
            fs::write(node.path("stage/ledger"), "row 1").unwrap();
            node.unstage(&volume).await.unwrap();
            stamp(&file, what(mib * MIB));
            for asked in [fs_type, ""] {
                node.stage(&volume, mount(asked)).await.unwrap();
                assert_eq!(fs::read(node.path("stage/ledger")).unwrap(), b"row 1", "{name}");
                node.unstage(&volume).await.unwrap();
            }
            fs::remove_file(file).unwrap();
        }
    }
}

#[tokio::test]
async fn foreign_signature_prevents_formatting() {
    let Some(node) = Fixture::new().await else { return };
    for (name, what) in STAMPS {
        let volume = node.volume(64);
        let file = node.path(&volume);
        fs::File::create(&file).unwrap().set_len(64 * MIB).unwrap();
        stamp(&file, what(64 * MIB));
        let before = fs::read(&file).unwrap();
        let status = node.stage(&volume, mount("ext4")).await.unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition, "{name}: {status}");
        assert!(status.message().contains("never formatted over"), "{name}: {status}");
        assert!(
            !status.message().contains("wipe"),
            "the error must not suggest destroying the data: {status}"
        );
        assert!(fs::read(&file).unwrap() == before, "{name}: changed");
    }
}

/// A format can leave the superblock of the previous filesystem behind.
#[tokio::test]
async fn requested_filesystem_wins_when_two_are_found() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(64);
    node.stage(&volume, mount("ext4")).await.unwrap();
    fs::write(node.path("stage/ledger"), "row 1").unwrap();
    node.unstage(&volume).await.unwrap();
    let other = node.path("other");
    fs::File::create(&other).unwrap().set_len(300 * MIB).unwrap();
    run("mkfs.xfs", &["-q", &other.to_string_lossy()]);
    let head = fs::read(&other).unwrap()[..512].to_vec();
    stamp(&node.path(&volume), vec![(0, head)]);
    let probed = Command::new("blkid").arg("-p").arg(node.path(&volume)).output().unwrap();
    assert_eq!(probed.status.code(), Some(8), "two are seen");
    let status = node.stage(&volume, mount("")).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    node.stage(&volume, mount("ext4")).await.unwrap();
    assert_eq!(fs::read(node.path("stage/ledger")).unwrap(), b"row 1");
    node.unstage(&volume).await.unwrap();
}
