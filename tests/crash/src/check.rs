//! Opens an image and compares it with the model.
//!
//! It checks that:
//!
//! - The pool opens, and has not shrunk. Acknowledged replicas exist, and deleted ones do not.
//! - Sealed epochs, closed eras and sizes never decrease, and only take values that were requested.
//! - `clean` and `same_boot` are correct (R9).
//! - Every 512-byte sector holds its last flushed value or a later one. After a process crash
//!   alone, it holds its last acknowledged value or a later one (R23, R28, R29).
//! - Each region's write-intent record is at least as late as any write found in it (R17), and as
//!   any acknowledged mark.
//! - Every change since the last closed era lies in a region with a later write-intent record
//!   (R19).
//! - Snapshots exist and are correct (R26, see [`crate::snapshots`]).
//! - Clones and reverts have the content of their snapshot, and no extent leaks (`clones`).
//! - Lists of differences are complete (R19, `differences`).
//! - New writes do not change neighboring blocks (R23).
//!
//! It does not cover unreadable data blocks, write errors, corruption (see [`crate::rot`]), or the engine.

use crate::growth::BALLAST;
use crate::image::Image;
use crate::model::{Lifecycle, Model, Volume};
use crate::observed::{Observed, Seen};
use crate::opened::Opened;
use crate::snapshots;
use kit::Rng;
use kit::content::{BLOCK, Block, Content, SECTOR, SECTORS, block_bytes, read_sector};
use kit::ids::replica;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use store::{ReplicaInfo, SessionId};
use types::{Buf, Era, EraStamp, REGION, crc32c};
use wire::{Reply, Request, SealInfo, WireError};

/// The kind of crash, and how thoroughly to check.
#[derive(Clone, Copy, Debug)]
pub struct CheckOptions {
    /// The boot under which the image is opened.
    pub boot: u8,
    /// Only the process died.
    pub killed: bool,
    /// Read all blocks, not only the workload's hot ranges.
    pub all: bool,
    /// Afterwards, write to locations chosen by this seed.
    pub write: Option<u64>,
}

macro_rules! ensure {
    ($condition:expr, $($description:tt)*) => {
        if !$condition {
            return Err(format!($($description)*));
        }
    };
}

/// Checks an image.
///
/// # Errors
/// A description of the first violation.
pub fn check(image: &mut Image<'_>, model: &Model, how: CheckOptions) -> Result<Observed, String> {
    let mut opened = Opened::open(image, how.boot)
        .map_err(|error| format!("the pool cannot be opened: {error}"))?;
    ensure!(opened.store.stats().size >= model.pool_size, "the pool forgot that it grew");
    let mut there = opened.store.replicas();
    there.retain(|info| info.replica != replica(BALLAST));
    for volume in &model.volumes {
        let found = there.iter().any(|info| info.replica == replica(volume.n));
        let n = volume.n;
        ensure!(found || volume.lifecycle != Lifecycle::Live, "volume {n} is gone");
        ensure!(!found || volume.lifecycle != Lifecycle::Gone, "volume {n} came back");
    }
    let mut seals = Vec::new();
    for info in &there {
        let Some(volume) = model.volumes.iter().find(|v| replica(v.n) == info.replica) else {
            return Err(format!("replica {} was never created", info.replica));
        };
        let n = volume.n;
        let sealed = info.sealed;
        ensure!(sealed.0 >= volume.sealed_epoch, "volume {n} forgot its seal: {sealed}");
        ensure!(
            sealed.0 <= volume.epoch,
            "volume {n} sealed epoch {sealed}, which was never requested"
        );
        snapshots::check(&mut opened, volume, info, how.all)?;
        let (session, seq) = opened.attach(n, volume.epoch + 1);
        seals.push((volume, session, seq, info));
    }
    opened.wait_for_leases();
    let mut seen = Vec::new();
    for (volume, session, seq, found) in seals {
        let n = volume.n;
        let sealed = found.sealed;
        let snapshots = found.snapshots.clone();
        let info = match opened.replies.remove(&(session, seq)) {
            Some(Reply::Sealed(info)) => info,
            other => return Err(format!("volume {n} does not seal: {other:?}")),
        };
        check_info(volume, &info, how)?;
        let content = match (
            read(&mut opened, (volume, &volume.blocks), session, &info, how),
            &volume.reverted,
        ) {
            (Err(_), Some(blocks)) => read(&mut opened, (volume, blocks), session, &info, how)?,
            (content, _) => content?,
        };
        check_intents(&mut opened, model, volume, session, &info, &content)?;
        let is_related = |other: &&ReplicaInfo| {
            other.replica == found.replica || found.family.is_some() && other.family == found.family
        };
        let relatives: Vec<_> = there.iter().filter(is_related).collect();
        crate::differences::check(&mut opened, session, volume, &relatives)?;
        let content = content.into_values().collect();
        seen.push(Seen { n, origin: volume.origin, info, sealed, content, snapshots });
    }
    if let Some(seed) = how.write.filter(|_| how.all) {
        write(&mut opened, &seen, &mut Rng::from_seed(seed))?;
        crate::clones::check_leaks(&mut opened)?;
    }
    model.catalogs.check(opened.store.catalog())?;
    Ok(Observed { volumes: seen })
}

fn check_info(volume: &Volume, info: &SealInfo, how: CheckOptions) -> Result<(), String> {
    let n = volume.n;
    ensure!(info.clean || volume.maybe_used, "volume {n} is unclean without a write");
    ensure!(!info.clean || !volume.surely_used, "volume {n} is clean although it was written");
    if !how.killed {
        ensure!(info.same_boot == info.clean, "volume {n} did not notice the reboot");
    }
    let closed = info.last_closed;
    ensure!(closed >= volume.surely_closed, "volume {n} forgot a closed era: {closed:?}");
    ensure!(volume.closed.contains_key(&closed), "volume {n}: era {closed:?} was never closed");
    let blocks = (info.size / BLOCK) as usize;
    ensure!(
        (volume.size..=volume.blocks.len()).contains(&blocks),
        "volume {n} has {blocks} blocks, not {}",
        volume.size
    );
    Ok(())
}

fn read(
    opened: &mut Opened<'_, '_>,
    (volume, blocks): (&Volume, &[Block]),
    session: SessionId,
    info: &SealInfo,
    how: CheckOptions,
) -> Result<BTreeMap<usize, Content>, String> {
    let count = (info.size / BLOCK) as usize;
    let ranges = if how.all {
        (0..count).step_by(256).map(|first| first..(first + 256).min(count)).collect()
    } else {
        volume.windows.clone()
    };
    let mut found = BTreeMap::new();
    let n = volume.n;
    for range in ranges {
        let data = read_range(opened, session, &range)?;
        for (bytes, at) in data.as_slice().chunks_exact(BLOCK as usize).zip(range) {
            let block = &blocks[at];
            let mut content = [0; SECTORS];
            for (index, sector) in bytes.chunks_exact(SECTOR).enumerate() {
                let Some(value) = read_sector(volume.origin, at as u64, index, sector) else {
                    return Err(format!("foreign bytes in volume {n} block {at} sector {index}"));
                };
                let fine =
                    if how.killed { block.keeps(index, value) } else { block.allows(index, value) };
                ensure!(fine, "volume {n} block {at} sector {index} is {value}, of {block:?}");
                content[index] = value;
            }
            found.insert(at, content);
        }
    }
    Ok(found)
}

fn read_range(
    opened: &mut Opened<'_, '_>,
    session: SessionId,
    range: &std::ops::Range<usize>,
) -> Result<Buf, String> {
    let len = (range.len() as u64 * BLOCK) as u32;
    match opened.ask(session, Request::Read { offset: range.start as u64 * BLOCK, len })? {
        Reply::Data { data, crc } if data.len() == len as usize => {
            ensure!(crc == crc32c(data.as_slice()), "the checksum of a reply is wrong");
            Ok(data)
        }
        other => Err(format!("a read was answered with {other:?}")),
    }
}

fn intents_above(
    opened: &mut Opened<'_, '_>,
    session: SessionId,
    above: EraStamp,
) -> Result<BTreeSet<u32>, String> {
    match opened.ask(session, Request::Intents { above, first: 0 })? {
        Reply::Regions { regions, next: None } => Ok(regions.into_iter().collect()),
        other => Err(format!("a request for intents was answered with {other:?}")),
    }
}

fn check_intents(
    opened: &mut Opened<'_, '_>,
    model: &Model,
    volume: &Volume,
    session: SessionId,
    info: &SealInfo,
    content: &BTreeMap<usize, Content>,
) -> Result<(), String> {
    let n = volume.n;
    let region = |block: usize| (block as u64 * BLOCK / REGION) as u32;
    let newer = intents_above(opened, session, info.last_closed)?;
    let then = &volume.closed[&info.last_closed];
    let mut needed: BTreeSet<(EraStamp, u32)> =
        volume.marked.iter().map(|(region, stamp)| (*stamp, *region)).collect();
    for (at, now) in content {
        let unchanged = then.get(*at).is_none_or(|then| then.is_none_or(|then| then == *now));
        ensure!(
            unchanged || newer.contains(&region(*at)),
            "volume {n} block {at} changed without an intent later than {:?}",
            info.last_closed
        );
        needed.extend(
            now.iter().filter_map(|value| Some((model.stamp(volume, *value)?, region(*at)))),
        );
    }
    let mut known: BTreeMap<EraStamp, BTreeSet<u32>> = BTreeMap::new();
    for (stamp, region) in needed {
        let below = EraStamp { era: Era(stamp.era.0 - 1), ..stamp };
        let regions = match known.entry(stamp) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => unknown.insert(intents_above(opened, session, below)?),
        };
        let fine = regions.contains(&region);
        ensure!(
            fine,
            "volume {n} region {region} was written or marked under {stamp:?} but has an earlier intent"
        );
    }
    Ok(())
}

/// Writes a few blocks, and checks that all other blocks are unchanged.
fn write(opened: &mut Opened<'_, '_>, seen: &[Seen], rng: &mut Rng) -> Result<(), String> {
    opened.start_zeroing();
    for Seen { n, origin, content, .. } in seen {
        let session = SessionId(u64::from(*n));
        let mut after = content.clone();
        for _ in 0..3 {
            let at = rng.index(after.len());
            let new = [u64::MAX; SECTORS];
            let data = Buf::copy_of(&block_bytes(*origin, at as u64, &new));
            let offset = at as u64 * BLOCK;
            let crc = crc32c(data.as_slice());
            let seq = opened.send(session, Request::write(offset, data, crc, Era(1)));
            opened.finish();
            match opened.replies.remove(&(session, seq)) {
                Some(Reply::Done) => after[at] = new,
                Some(Reply::Failed(WireError::NoSpace)) => {}
                other => return Err(format!("a write was answered with {other:?}")),
            }
        }
        for first in (0..after.len()).step_by(256) {
            let range = first..(first + 256).min(after.len());
            let data = read_range(opened, session, &range)?;
            for (bytes, at) in data.as_slice().chunks_exact(BLOCK as usize).zip(range) {
                ensure!(
                    bytes == block_bytes(*origin, at as u64, &after[at]),
                    "volume {n} block {at} was changed by a write to another block"
                );
            }
        }
    }
    Ok(())
}
