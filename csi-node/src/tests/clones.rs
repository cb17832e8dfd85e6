//! Clones and restored snapshots.

use super::fixture::{Fixture, MIB, block, mount, run};
use std::fs;

/// Clones a mounted volume into a larger one and mounts both on the same node. Sizes are in MiB.
async fn mount_clone(fs_type: &str, size: u64, larger: u64) {
    let Some(node) = Fixture::new().await else { return };
    let source = node.volume(size);
    node.stage(&source, mount(fs_type)).await.unwrap();
    fs::write(node.path("stage/ledger"), "row 1").unwrap();
    nix::unistd::sync();
    let clone = node.volume(larger);
    // Like a snapshot: a point-in-time image whose journal has not been replayed.
    fs::copy(node.path(&source), node.path(&clone)).unwrap();
    fs::write(node.path("stage/ledger"), "row 2").unwrap();

    for _ in 0..2 {
        node.stage_at("beside", &clone, mount(fs_type)).await.unwrap();
        assert_eq!(fs::read(node.path("beside/ledger")).unwrap(), b"row 1");
        assert_eq!(fs::read(node.path("stage/ledger")).unwrap(), b"row 2");
        let (before, _) = node.stats(&source, "stage").await.unwrap();
        let (after, _) = node.stats(&clone, "beside").await.unwrap();
        // This also works where the kernel refuses an online expansion.
        let gained = (after.total - before.total) as u64;
        assert!(gained > (larger - size) * MIB * 8 / 10, "larger by {gained} bytes only");
        node.unstage_at("beside", &clone).await.unwrap();
    }
    node.unstage(&source).await.unwrap();
}

#[tokio::test]
async fn larger_clone_of_ext4_is_mounted_beside_its_source_and_expanded() {
    mount_clone("ext4", 32, 64).await;
}

#[tokio::test]
async fn larger_clone_of_xfs_is_mounted_beside_its_source_and_expanded() {
    mount_clone("xfs", 300, 340).await;
}

/// The plugin may crash between the mount and the expansion.
#[tokio::test]
async fn larger_clone_is_expanded_by_a_repeated_stage() {
    let Some(node) = Fixture::new().await else { return };
    let source = node.volume(300);
    node.stage(&source, mount("xfs")).await.unwrap();
    node.unstage(&source).await.unwrap();
    let clone = node.volume(340);
    fs::copy(node.path(&source), node.path(&clone)).unwrap();
    node.stage_at("beside", &clone, block()).await.unwrap();
    let point = node.path("beside");
    fs::create_dir_all(&point).unwrap();
    run("mount", &[&node.device(&clone).to_string_lossy(), &point.to_string_lossy()]);
    let total = async || node.stats(&clone, "beside").await.unwrap().0.total as u64;
    let before = total().await;
    node.stage_at("beside", &clone, mount("xfs")).await.unwrap();
    assert!(total().await > before + 32 * MIB);
    node.unstage_at("beside", &clone).await.unwrap();
}
