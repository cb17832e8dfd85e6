//! Measures the longest step of each operation that concerns a whole volume.

use anyhow::{Result, ensure};
use kit::ids::{incarnation, replica, volume};
use store::{Admin, DEFAULT_CHECKSUM_CACHE};
use types::{Era, REGION, SnapshotId};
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
        })?;
        pauses.push((what, longest));
        Ok(())
    };

    // A crash leaves the whole volume unverified.
    drop(driver);
    let mut driver = Driver::open(disk, DEFAULT_CHECKSUM_CACHE)?;
    let driver = &mut driver;
    driver.attach(1, size)?;
    let close = Request::CloseEra { era: Era(1) };
    measure(driver, "closing an era after a crash", Action::Send(close))?;
    let is_carried_over =
        |region| driver.store.intent(replica(1), region).is_some_and(|at| at.era == Era(2));
    ensure!((0..(size / REGION) as u32).all(is_carried_over), "a region would count as verified");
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
