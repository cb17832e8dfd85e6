//! `holdfast why` names the file of a lost block, and the report ends when that file is replaced.

use super::support::{healthy, status_says};
use super::transfer::corrupt;
use e2e::{TIMEOUT, holdfast};
use lab::kubelet::{Claim, Kubelet};
use std::collections::HashMap;
use std::fs::{self, File};
use std::path::Path;

fn write_synced(path: &Path, blocks: &[Vec<u8>]) {
    fs::write(path, blocks.concat()).unwrap();
    File::open(path).unwrap().sync_all().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn damaged_file_is_named_and_restoring_it_under_a_new_inode_ends_the_report() {
    let lab = e2e::lab_with_pools(3, 2 << 30).await.unwrap();
    let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    let mut mounted = Vec::new();
    for fs_type in ["ext4", "xfs"] {
        let claim = Claim {
            name: fs_type.into(),
            size: 320 << 20,
            fs_type: fs_type.into(),
            parameters: HashMap::from([("repl".into(), "1".into())]),
            node: 1,
        };
        let volume = kubelet.create_volume(&claim).await.unwrap();
        let target = kubelet.mount(1, &volume, fs_type, TIMEOUT).await.unwrap();
        let blocks = [0, 1, 2].map(|nth| format!("{fs_type:>7}{nth}").repeat(512).into_bytes());
        write_synced(&target.join("table"), &blocks);
        let found = lab.client(1).unwrap().get_volume(&volume.volume_id).await.unwrap();
        corrupt(&lab, found.replicas[0].node, &blocks[1]);

        let named = r#"file "/table", at its byte 4096"#;
        let scrub = holdfast(&lab, &["volume", "scrub", fs_type]).unwrap_err().to_string();
        assert!(scrub.contains(named), "{scrub}");
        status_says(&lab, "unreadable on every replica").await;
        let why = holdfast(&lab, &["why", fs_type]).unwrap();
        assert!(why.contains(named), "{why}");

        // This is what rsync does.
        write_synced(&target.join(".table"), &blocks);
        fs::rename(target.join(".table"), target.join("table")).unwrap();
        mounted.push(volume);
    }
    healthy(&lab).await;
    for volume in &mounted {
        kubelet.unmount(1, volume, TIMEOUT).await.unwrap();
    }
}
