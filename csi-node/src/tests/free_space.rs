//! The free space that filesystems report when their pools are nearly full.

use super::fixture::{Fixture, MIB, mount};
use crate::free_space::Filesystems;
use hostio::mountinfo::MountTable;
use std::fs::File;
use std::io::{ErrorKind, Write as _};

/// Writes to a new file until ENOSPC, and returns its size in MiB.
fn fill(node: &Fixture, name: &str) -> u64 {
    let path = node.path("stage").join(name);
    let mut file = match File::create(&path) {
        // XFS needs space for the directory entry too.
        Err(error) if error.kind() == ErrorKind::StorageFull => return 0,
        created => created.unwrap(),
    };
    let chunk = vec![7; MIB as usize];
    let error = loop {
        if let Err(error) = file.write_all(&chunk) {
            break error;
        }
    };
    assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
    file.sync_all().unwrap();
    file.metadata().unwrap().len() / MIB
}

async fn check_limit(fs_type: &str, size: u64) {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(size);
    node.stage(&volume, mount(fs_type)).await.unwrap();
    let device = node.device(&volume);
    let mut known = Filesystems::new();
    let mut set_limit = async |mib: u64| {
        let table = MountTable::read().unwrap();
        node.service.limit_free_space(&table, &device, mib * MIB, None, &mut known).await.unwrap();
    };
    let available = async || {
        let (usage, _) = node.stats(&volume, "stage").await.unwrap();
        usage.available as u64 / MIB
    };
    let all = available().await;
    set_limit(40).await;
    assert!((39..=40).contains(&available().await), "df shows the limit");
    assert!((36..=40).contains(&fill(&node, "one")), "the write fails, not the write-back");
    set_limit(20).await;
    assert!((16..=20).contains(&fill(&node, "two")), "writes continue when space is freed");
    set_limit(0).await;
    assert_eq!(fill(&node, "three"), 0);
    // The reservation is released when the pools have space again.
    std::fs::remove_file(node.path("stage/one")).unwrap();
    set_limit(1 << 20).await;
    let again = available().await;
    assert!(again + 30 > all, "{again} of {all}: the reservation must be released");
    node.unstage(&volume).await.unwrap();
}

#[tokio::test]
async fn ext4_free_space_is_limited_to_pool_free_space() {
    check_limit("ext4", 160).await;
}

#[tokio::test]
async fn xfs_free_space_is_limited_to_pool_free_space() {
    check_limit("xfs", 320).await;
}
