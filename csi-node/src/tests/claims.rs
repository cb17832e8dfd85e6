//! Devices that somebody else has claimed for a moment.

use super::fixture::{Fixture, block};
use crate::bounded::Bounded;
use crate::{claim, command, content};
use std::path::Path;
use std::time::Duration;

fn claim_for_a_moment(device: &Path) {
    let held = claim::open(device, false).unwrap();
    std::thread::spawn(move || {
        std::thread::sleep(claim::MOMENT / 10);
        drop(held);
    });
}

#[tokio::test]
async fn all_that_claim_a_device_outwait_a_short_claim_and_not_a_lasting_one() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(320);
    node.stage(&volume, block()).await.unwrap();
    let device = node.device(&volume);
    let run = async |program, option| {
        let arguments = [Path::new(option), &device];
        command::run(program, &arguments, &device, Duration::from_secs(60)).await
    };
    claim_for_a_moment(&device);
    content::mark(volume.parse().unwrap(), &device, &Bounded::default()).await.unwrap();
    for (program, option) in [
        ("blkdiscard", "--"),
        ("mkfs.ext4", "-q"),
        ("e2fsck", "-p"),
        ("resize2fs", "-f"),
        ("mkfs.xfs", "-f"),
    ] {
        claim_for_a_moment(&device);
        run(program, option).await.unwrap();
    }
    let _held = claim::open(&device, false).unwrap();
    let error = run("mkfs.xfs", "-f").await.unwrap_err().to_string();
    assert!(error.contains("busy"), "{error}");
}
