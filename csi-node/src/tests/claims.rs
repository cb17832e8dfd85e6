//! Devices that another process has claimed briefly.

use super::fixture::{Fixture, block};
use crate::bounded::Bounded;
use crate::{claim, command, content};
use std::path::Path;
use std::time::Duration;

fn claim_briefly(device: &Path) {
    let held = claim::open(device, false).unwrap();
    std::thread::spawn(move || {
        std::thread::sleep(claim::RETRY_TIMEOUT / 10);
        drop(held);
    });
}

#[tokio::test]
async fn tools_retry_on_short_claim_and_fail_on_lasting_claim() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(320);
    node.stage(&volume, block()).await.unwrap();
    let device = node.device(&volume);
    let run = async |program, option| {
        let arguments = [Path::new(option), &device];
        command::run(program, &arguments, &device, Duration::from_secs(60)).await
    };
    claim_briefly(&device);
    content::mark(volume.parse().unwrap(), &device, &Bounded::default()).await.unwrap();
    for (program, option) in [
        ("blkdiscard", "--"),
        ("mkfs.ext4", "-q"),
        ("e2fsck", "-p"),
        ("resize2fs", "-f"),
        ("mkfs.xfs", "-f"),
    ] {
        claim_briefly(&device);
        run(program, option).await.unwrap();
    }
    let _held = claim::open(&device, false).unwrap();
    let error = run("mkfs.xfs", "-f").await.unwrap_err().to_string();
    assert!(error.contains("busy"), "{error}");
}
