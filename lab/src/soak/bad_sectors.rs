//! Faults that leave an unreadable sector. Nothing undoes them: the sector stays bad until Holdfast writes it.

use crate::cluster::Lab;
use crate::disk::{self, BadSector};
use anyhow::{Context as _, Result, ensure};
use kit::Rng;
use kit::read_errors::DELAYS;
use std::time::Duration;

/// A stamp may be in many blocks, and each bad one takes its time.
const MAX_PER_DISK: usize = 2;

/// A sector that a write cures. Every other one stalls its disk.
fn sector(delay: Duration, random: &mut Rng) -> BadSector {
    BadSector { delay, stalls_disk: random.one_in(2), curable: true }
}

/// Makes flushed blocks of `node` that begin with `stamp`, in little-endian order, fail after `delay`.
pub(super) fn add(lab: &Lab, node: u64, stamp: u64, delay: Duration) -> Result<()> {
    let mut random = Rng::from_seed(stamp);
    let sector = sector(delay, &mut random);
    let mut is_found = false;
    for id in lab.disks(node) {
        let mut offsets = disk::find_blocks(&lab.layout, id, &stamp.to_le_bytes())?;
        random.shuffle(&mut offsets);
        for offset in offsets.into_iter().take(MAX_PER_DISK) {
            tracing::info!(node, offset, ?sector, "a sector has gone bad");
            disk::add_bad_sector(&lab.layout, id, offset, sector)?;
            is_found = true;
        }
    }
    ensure!(is_found, "no block on the disks of node {node} begins with {stamp:#x}");
    Ok(())
}

/// Cuts the power of `nodes`. On one of them a torn block becomes unreadable, or the block that was
/// written last if none is torn. Two disks could lose the same block, which nothing could repair.
pub(super) fn cut_power(lab: &Lab, nodes: &[u64], seed: u64) -> Result<()> {
    let mut random = Rng::from_seed(seed);
    let victim = random.pick(nodes).context("a power cut needs a node")?;
    let sector = sector(random.pick(&DELAYS).unwrap_or_default(), &mut random);
    disk::set_torn_sector(&lab.layout, victim, Some(sector))?;
    nodes.iter().try_for_each(|node| lab.crash(*node))?;
    for node in nodes {
        lab.cut_power(*node, seed.wrapping_add(*node))?;
    }
    disk::set_torn_sector(&lab.layout, victim, None)?;

    let status = disk::status(&lab.layout, victim)?;
    let offset = status.loss.unreadable.unwrap_or(status.last_written);
    tracing::info!(node = victim, offset, ?sector, "the power cut has left a bad sector");
    disk::add_bad_sector(&lab.layout, victim, offset, sector)
}
