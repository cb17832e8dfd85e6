//! Bad sectors below the kernel's block layer, which merges adjacent reads and fails them together
//! (docs/internals/decisions/repair.md).

use client::api::CreateVolumeRequest;
use e2e::{
    Stamped, Stamper, TIMEOUT, TestLab, differing_blocks, eventually, holdfast, in_sync,
    lab_with_disks,
};
use lab::disk::{self, BadSector};
use lab::witness::Witness;
use std::path::PathBuf;
use tokio::task::block_in_place;

const WITNESS: Witness = Witness { stamp: u64::from_le_bytes(*b"bad disk") };

/// The volume `data`, which is attached to node 1 and begins with [`WITNESS`].
struct Damaged {
    lab: TestLab,
    id: String,
    device: PathBuf,
}

impl Damaged {
    /// It has a replica on each of `nodes`. On the last one, reads of one block fail after `seconds`.
    async fn new(nodes: &[u64], seconds: u64) -> Self {
        let volume = Self::still_intact(nodes).await;
        volume.add_bad_sector(*nodes.last().unwrap(), BadSector::failing_after(seconds));
        volume
    }

    async fn still_intact(nodes: &[u64]) -> Self {
        let lab = lab_with_disks(None).await.unwrap();
        let request = CreateVolumeRequest {
            name: "data".into(),
            size_bytes: 16 << 20,
            repl: nodes.len() as u32,
            preferred_nodes: nodes.to_vec(),
            ..CreateVolumeRequest::default()
        };
        let id = lab.client(1).unwrap().create_volume(request).await.unwrap().volume_id;
        let attached = lab.local_client(1).unwrap().attach_volume(&id, "").await.unwrap();
        let device = PathBuf::from(attached.device);
        WITNESS.write(&device).unwrap();
        Self { lab, id, device }
    }

    fn add_bad_sector(&self, node: u64, sector: BadSector) {
        let added = self.lab.add_bad_sectors(node, &WITNESS.stamp.to_le_bytes(), sector);
        assert_eq!(added.unwrap(), 1);
    }

    /// The numbers of checked replicas, repaired blocks and lost blocks.
    async fn scrub(&self) -> (u32, u64, u64) {
        let client = self.lab.local_client(1).unwrap().with_deadline(TIMEOUT);
        let found = client.compare_replicas(&self.id).await.unwrap();
        (found.replicas, found.repaired_blocks, found.unrepairable_blocks)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scrub_repairs_a_sector_that_fails_after_7_seconds() {
    let volume = Damaged::new(&[1, 2], 7).await;
    assert_eq!(volume.scrub().await, (2, 1, 0));
    // The flush that follows this write takes the repaired block to the medium, if nothing else has.
    let other = std::fs::OpenOptions::new().write(true).open(&volume.device).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&other, &[1; 4096], 8 << 20).unwrap();
    other.sync_all().unwrap();
    let status = disk::status(&volume.lab.layout, 2).unwrap();
    assert_eq!((status.bad_sectors, status.counters.failed_reads), (vec![], 2));
    assert_eq!(volume.scrub().await, (2, 0, 0));
}

/// The power cut takes the checksums of the region, which has just been written (R37).
#[tokio::test(flavor = "multi_thread")]
async fn sector_that_is_unreadable_after_a_power_cut_of_all_nodes_is_repaired() {
    let volume = Damaged::still_intact(&[1, 2]).await;
    let lab = &volume.lab;
    for node in 1..=3 {
        lab.cut_power(node, node).unwrap();
    }
    volume.add_bad_sector(1, BadSector::failing_after(2));
    for node in 1..=3 {
        lab.set_disk(node, disk::Mode::Healthy).unwrap();
        lab.start(node).unwrap();
    }
    lab.wait_ready(1..=3).await.unwrap();

    let client = lab.local_client(1).unwrap();
    let attach = async || Ok(client.attach_volume(&volume.id, "").await.is_ok());
    eventually("the volume is attached again", attach).await.unwrap();
    let device = PathBuf::from(client.get_attachment(&volume.id).await.unwrap().device);
    assert_eq!(block_in_place(|| WITNESS.unreadable_blocks(&device)).unwrap(), [0; 0]);
    in_sync(lab, 1, &volume.id).await.unwrap();
    assert_eq!(volume.scrub().await, (2, 0, 0));
}

/// Moves the only replica, whose disk fails one block after `seconds`.
async fn move_loses_one_block(seconds: u64) {
    let volume = Damaged::new(&[2], seconds).await;
    let arguments = ["replica", "move", "data", "--from", "2", "--to", "3", "--wait", "180"];
    block_in_place(|| holdfast(&volume.lab, &arguments)).unwrap();
    assert_eq!(volume.scrub().await.2, 1);
    assert_eq!(WITNESS.unreadable_blocks(&volume.device).unwrap(), [Witness::MARKED]);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_bad_sector_of_an_only_replica_costs_one_block() {
    move_loses_one_block(0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn move_ends_although_a_sector_fails_after_20_seconds() {
    move_loses_one_block(20).await;
}

/// Under a writer, each read of the sector costs its replica its place in the ISR.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn sector_that_no_write_cures_is_reported_and_its_replica_can_be_moved() {
    let volume = Damaged::still_intact(&[1, 2]).await;
    volume.add_bad_sector(1, BadSector { curable: false, ..BadSector::failing_after(7) });
    let writer = Stamper::start(&volume.device, 1, Stamped::default()).unwrap();
    let client = volume.lab.local_client(1).unwrap().with_deadline(TIMEOUT);
    assert_eq!(differing_blocks(&volume.lab, 1, &client, &volume.id, 2).await.unwrap(), 1);

    let arguments = ["replica", "move", "data", "--from", "1", "--to", "3", "--wait", "180"];
    block_in_place(|| holdfast(&volume.lab, &arguments)).unwrap();
    assert_eq!(differing_blocks(&volume.lab, 1, &client, &volume.id, 2).await.unwrap(), 0);
    writer.stop().unwrap().check(&volume.device).unwrap();
}
