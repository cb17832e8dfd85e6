//! Measures the longest step of each operation that concerns a whole volume.

use std::num::NonZeroUsize;

use anyhow::{Result, ensure};
use kit::ids::{incarnation, replica, volume};
use store::{Admin, DEFAULT_CHECKSUM_CACHE};
use types::{Epoch, Era, EraStamp, REGION, SnapshotId};
use wire::Request;

use crate::disk::Disk;
use crate::driver::{Driver, LongestStep};

/// The bytes that one request discards.
const WINDOW: u64 = 1 << 30;

/// The operations, in the order in which they were measured.
pub type Pauses = Vec<(&'static str, LongestStep)>;

/// Runs the operations on one volume that fills the empty pool on `disk`.
pub fn measure(disk: &mut Disk) -> Result<Pauses> {
    let mut driver = Driver::open(disk, DEFAULT_CHECKSUM_CACHE)?;
    let empty = driver.store.stats();
    let size = (empty.free - empty.reserve) / WINDOW * WINDOW;
    driver.attach(1, size)?;
    driver.fill(1, size, Era(1))?;
    let mut pauses = Pauses::new();
    let mut measure = |driver: &mut Driver<'_>, what, action| -> Result<()> {
        let longest = driver.measure(|driver| match action {
            Action::Send(request) => driver.send(1, [request]),
            Action::Admin(admin) => driver.admin(admin),
            Action::CheckpointDuring(admin) => checkpoint_during(driver, admin),
        })?;
        pauses.push((what, longest));
        Ok(())
    };

    // A crash leaves the whole volume unverified.
    let mut opened = crash(driver, size)?;
    let driver = &mut opened;
    let close = Request::CloseEra { era: Era(1) };
    measure(driver, "closing an era after a crash", Action::Send(close))?;
    let is_carried_over =
        |region| driver.store.intent(replica(1), region).is_some_and(|at| at.era == Era(2));
    ensure!((0..(size / REGION) as u32).all(is_carried_over), "a region would count as verified");
    for (what, era) in [("listing all regions as written", 1), ("listing none as written", 2)] {
        let above = EraStamp { epoch: Epoch(1), era: Era(era) };
        measure(driver, what, Action::Send(Request::Intents { above, first: 0 }))?;
    }

    // A rebuild makes every region dirty.
    for offset in (0..size).step_by(WINDOW as usize) {
        driver.send(1, [Request::MarkIntent { offset, len: WINDOW, era: Era(2) }])?;
    }
    measure(driver, "listing a full dirty bitmap", Action::Send(Request::Dirty { first: 0 }))?;
    for (what, number) in [("the next sync point", 1), ("the sync point that clears it", 2)] {
        measure(driver, what, Action::Send(Request::SyncPoint { number }))?;
    }
    measure(driver, "taking a snapshot", Action::Send(take(1, size)))?;
    measure(driver, "cloning it", Action::Admin(clone(2, 1, size)))?;

    // The versions now differ in every extent.
    discard(driver, 1, size)?;
    measure(driver, "deleting a clone", Action::Admin(delete(2)))?;
    driver.send(1, [take(2, size)])?;
    let revert = Request::Revert { snapshot: id(1), era: Era(2) };
    measure(driver, "reverting", Action::Send(revert))?;
    driver.send(1, [take(3, size)])?;
    ensure!(driver.store.replicas()[0].repeated == size, "a rebuild would copy everything twice");

    // The second crash leaves a short log with an unconfirmed block.
    let mut opened = crash(opened, size)?;
    opened.send(1, [take(4, size)])?;
    opened.write(1, &[0], 1, Era(2))?;
    let mut opened = crash(opened, size)?;
    let action = Action::CheckpointDuring(drop_snapshot(4));
    measure(&mut opened, "the first checkpoint after a crash, during a deletion", action)?;

    let driver = &mut crash(opened, size)?;
    measure(driver, "deleting a snapshot that frees nothing", Action::Admin(drop_snapshot(2)))?;
    let keep = Admin::KeepSnapshotsOnly { replica: replica(1) };
    measure(driver, "deleting a volume that has snapshots", Action::Admin(keep))?;

    // The clone keeps one half, so that each of the last two deletions frees a half.
    driver.admin(clone(3, 3, size))?;
    driver.attach(3, size)?;
    discard(driver, 3, size / 2)?;
    driver.admin(drop_snapshot(1))?;
    measure(driver, "deleting a snapshot that frees half", Action::Admin(drop_snapshot(3)))?;
    driver.admin(delete(1))?;
    measure(driver, "deleting the last replica", Action::Admin(delete(3)))?;
    ensure!(driver.store.stats().free == empty.free, "extents have leaked");
    Ok(pauses)
}

enum Action {
    Send(Request),
    Admin(Admin),
    CheckpointDuring(Admin),
}

/// Opens the pool again without a shutdown, and attaches volume 1.
fn crash(driver: Driver<'_>, size: u64) -> Result<Driver<'_>> {
    drop(driver.store);
    let mut driver = Driver::open(driver.disk, DEFAULT_CHECKSUM_CACHE)?;
    driver.attach(1, size)?;
    Ok(driver)
}

/// Fills the log up to the first checkpoint, while the sweep of a `removal` hardly advances.
fn checkpoint_during(driver: &mut Driver<'_>, removal: Admin) -> Result<()> {
    driver.store.limit_cleanup(NonZeroUsize::MIN);
    driver.withholds_ticks = true;
    driver.admin(removal)?;
    let mut era = Era(2);
    while driver.store.stats().checkpoints == 0 {
        era = era.next();
        driver.send(1, [Request::MarkIntent { offset: 0, len: REGION, era }])?;
    }
    let bytes = driver.store.stats().checkpoint_bytes;
    ensure!(bytes < 256 << 10, "an image of {bytes} bytes had to finish the sweep in one step");
    Ok(())
}

fn id(number: u8) -> SnapshotId {
    SnapshotId::from_bytes([number; 16])
}

fn take(snapshot: u8, size: u64) -> Request {
    Request::Snapshot { snapshot: id(snapshot), size }
}

fn drop_snapshot(snapshot: u8) -> Admin {
    Admin::DropSnapshot { replica: replica(1), snapshot: id(snapshot) }
}

fn clone(n: u8, snapshot: u8, size: u64) -> Admin {
    Admin::CloneReplica {
        volume: volume(n),
        replica: replica(n),
        incarnation: incarnation(n),
        size,
        source: replica(1),
        snapshot: id(snapshot),
    }
}

fn delete(n: u8) -> Admin {
    Admin::DeleteReplica { replica: replica(n) }
}

/// Discards about the first `bytes` of volume `n`.
fn discard(driver: &mut Driver<'_>, n: u8, bytes: u64) -> Result<()> {
    for offset in (0..bytes).step_by(WINDOW as usize) {
        let discard = Request::Discard { offset, len: WINDOW, era: Era(2) };
        driver.send(n, [discard, Request::SyncPoint { number: 1 }])?;
    }
    Ok(())
}
