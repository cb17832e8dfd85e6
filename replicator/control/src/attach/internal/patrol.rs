//! Starts the checks that no engine starts by itself (docs/internals/decisions/repair.md). It
//! scrubs detached volumes, has their unverified or damaged blocks checked, and has recorded losses checked
//! again, because the blocks may have been overwritten, or another replica may have returned. It also has the
//! bytes checked in which losses are suspected or unlisted
//! (docs/internals/decisions/lost-blocks.md).
//!
//! None of its state is stored. A scrub that is due when the daemon restarts waits for its next turn.

use super::scrub::{OnLoss, SCRUB_STEP, compare, while_detached};
use crate::attach::damage;
use crate::attach::operations::Origin;
use crate::attach::part::Attacher;
use crate::pools::statistics;
use core::ops::Range;
use core::time::Duration;
use metadata::{Attachment, State, Volume};
use runtime::{Instant, sleep};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tonic::Status;
use types::{Epoch, REGION, ReplicaId, SnapshotId, VolumeId};

const INTERVAL: Duration = Duration::from_secs(5);
/// How often the losses of an attached volume are checked. Reading a bad sector can take seconds.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The most regions of an attached volume that are checked for further losses in each [`INTERVAL`].
const SEARCH_STEP: usize = 128;
/// How long a detached volume is left free for its next user.
const ATTACH_DELAY: Duration = Duration::from_secs(10);
/// How long a scrub, which is not urgent, waits after the last user or check, but at most for its interval.
const SCRUB_DELAY: Duration = Duration::from_secs(300);
/// How often the engine is asked whether blocks are still unverified.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Other volumes get their turn after this long.
const TURN: Duration = Duration::from_secs(600);

/// What is known about a detached volume with an in-sync replica on this node.
struct Detached {
    epoch: Epoch,
    /// Since when it has had that epoch.
    since: Instant,
    /// When its last user or check ended. Snapshots do not count, or frequent ones would prevent its scrub.
    idle_since: Instant,
    /// The last turn in which its scrub became due.
    turn: u64,
    /// Where the scrub that is due continues, in bytes.
    scrub_from: Option<u64>,
    /// What its losses were last checked in.
    rechecked: Option<Contents>,
}

/// While this stays the same, checking a detached volume's losses again would find the same.
#[derive(PartialEq)]
struct Contents {
    isr: BTreeSet<ReplicaId>,
    last_written: Epoch,
    snapshots: Vec<SnapshotId>,
}

impl Contents {
    fn of(state: &State, record: &Volume) -> Self {
        Self {
            isr: record.isr.clone(),
            last_written: record.last_written,
            snapshots: state.snapshots_of(record.volume).map(|of| of.snapshot).collect(),
        }
    }
}

/// Runs forever.
pub(crate) async fn patrol(attacher: Arc<Attacher>) {
    tokio::join!(recheck_attached(&attacher), check_detached(&attacher), record_again(&attacher));
}

async fn record_again(attacher: &Attacher) {
    loop {
        sleep(crate::clock::until_next(INTERVAL)).await;
        damage::record_again(&attacher.node).await;
    }
}

async fn recheck_attached(attacher: &Attacher) {
    // The epoch and time of each volume's last check.
    let mut last = BTreeMap::<VolumeId, (Epoch, Instant)>::new();
    loop {
        sleep(crate::clock::until_next(INTERVAL)).await;
        let state = attacher.node.meta.state();
        last.retain(|volume, (epoch, at)| {
            at.elapsed() < RECHECK_INTERVAL
                && state.volumes.get(volume).is_some_and(|record| record.epoch == *epoch)
        });
        for record in state.attached_to(attacher.node.config.node) {
            let to_check = state.bytes_to_check(record);
            let mut regions: BTreeSet<u32> =
                to_check.iter().flat_map(|bytes| regions_of(&bytes)).take(SEARCH_STEP).collect();
            let lost = lost_regions(&state, record);
            if !lost.is_empty() && !last.contains_key(&record.volume) {
                last.insert(record.volume, (record.epoch, Instant::now()));
                regions.extend(lost);
            }
            for region in regions {
                // Without an engine, the next attachment does this.
                let _ = attacher.data.recheck(record.volume, region).await;
            }
        }
    }
}

async fn check_detached(attacher: &Attacher) {
    let mut volumes = BTreeMap::<VolumeId, Detached>::new();
    loop {
        sleep(crate::clock::until_next(INTERVAL)).await;
        let state = attacher.node.meta.state();
        let here = state.replicas_on(attacher.node.config.node);
        let in_sync = here.filter(|(record, replica)| record.isr.contains(&replica.replica));
        // A snapshot of a detached volume must not reset the position of its scrub.
        let unused = in_sync
            .filter(|(record, _)| record.attachment == Attachment::Detached || record.internal);
        let records: BTreeMap<VolumeId, &Volume> =
            unused.map(|(record, _)| (record.volume, record)).collect();
        volumes.retain(|volume, _| records.contains_key(volume));
        if records.is_empty() {
            continue;
        }

        let unverified = statistics::unverified(&attacher.pools).await;
        let mut suspects = statistics::suspects(&attacher.pools).await;
        for (volume, record) in records {
            let turn =
                scrub_turn(volume, attacher.node.config.scrub, crate::clock::unix_time().as_secs());
            let known = volumes.entry(volume).or_insert_with(|| Detached {
                epoch: record.epoch,
                since: Instant::now(),
                idle_since: Instant::now(),
                turn,
                scrub_from: None,
                rechecked: None,
            });
            if known.epoch != record.epoch || record.internal {
                known.epoch = record.epoch;
                known.since = Instant::now();
            }
            if known.turn != turn {
                known.turn = turn;
                known.scrub_from.get_or_insert(0);
            }
            let is_unverified = unverified.contains_key(&volume);
            let suspects = suspects.remove(&volume).unwrap_or_default();
            if let Err(status) = check(attacher, volume, known, is_unverified, suspects).await {
                tracing::info!(%volume, error = status.message(), "a detached volume was not checked completely");
                known.since = Instant::now();
            }
        }
    }
}

/// Attaches a detached volume for the checks that are due, if any. `suspects` are the regions in which a
/// backup or a merge has met damage.
async fn check(
    attacher: &Attacher,
    volume: VolumeId,
    known: &mut Detached,
    is_unverified: bool,
    suspects: Vec<u32>,
) -> Result<(), Status> {
    let state = attacher.node.meta.state();
    let Some(record) = state.volumes.get(&volume) else { return Ok(()) };
    if record.epoch != known.epoch || record.attachment != Attachment::Detached {
        return Ok(());
    }
    let in_sync = record.isr.iter().filter_map(|replica| record.replicas.get(replica));
    let available: Vec<_> = in_sync.filter(|replica| !state.is_unavailable(replica)).collect();
    // An attach would take an unavailable replica out of the ISR.
    if available.len() < record.isr.len() || known.since.elapsed() < ATTACH_DELAY {
        return Ok(());
    }
    // Every node with a replica runs this, but only one needs to scrub.
    let is_responsible =
        available.first().is_some_and(|replica| replica.node == attacher.node.config.node);
    if !is_responsible {
        known.scrub_from = None;
    }

    let contents = Contents::of(&state, record);
    let mut regions = lost_regions(&state, record);
    if !is_responsible || known.rechecked.as_ref() == Some(&contents) {
        regions.clear();
    }
    regions.extend(suspects);
    let delay = SCRUB_DELAY.min(attacher.node.config.scrub);
    let is_scrub_due = known.scrub_from.is_some() && known.idle_since.elapsed() >= delay;
    let is_search_due = is_responsible && !state.bytes_to_check(record).is_empty();
    if !is_unverified && !is_scrub_due && !is_search_due && regions.is_empty() {
        return Ok(());
    }

    let work = async {
        let began = Instant::now();
        wait_until_verified(attacher, volume, began + TURN).await?;
        for start in regions.into_iter().map(|region| u64::from(region) * REGION) {
            compare(attacher, volume, start..start + REGION, OnLoss::Report).await?;
        }
        known.rechecked = Some(contents);
        search(attacher, volume, began + TURN).await?;
        while began.elapsed() < TURN
            && let Some(from) = known.scrub_from
        {
            let to = from + SCRUB_STEP;
            compare(attacher, volume, from..to, OnLoss::Report).await?;
            known.scrub_from = Some(to).filter(|to| *to < record.size);
        }
        Ok(())
    };
    let operation = attacher.operations.begin(volume, Origin::Patrol)?;
    let result = while_detached(attacher, volume, operation, work).await;
    known.idle_since = Instant::now();
    result
}

/// Waits until the engine has checked the volume's unverified blocks, which it does by itself, or until `end`.
async fn wait_until_verified(
    attacher: &Attacher,
    volume: VolumeId,
    end: Instant,
) -> Result<(), Status> {
    while Instant::now() < end
        && statistics::unverified(&attacher.pools).await.contains_key(&volume)
    {
        if !attacher.data.engine_status(volume).await.is_some_and(|status| status.active) {
            return Err(Status::aborted("the engine has failed"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Checks the bytes in which losses are suspected or unlisted, in ascending order and at most until `end`.
async fn search(attacher: &Attacher, volume: VolumeId, end: Instant) -> Result<(), Status> {
    let mut done = 0;
    while Instant::now() < end {
        let state = attacher.node.meta.state();
        let Some(record) = state.volumes.get(&volume) else { break };
        let Some(next) = state.bytes_to_check(record).iter().find(|bytes| bytes.end > done) else {
            break;
        };
        let from = next.start.max(done) / REGION * REGION;
        done = next.end.next_multiple_of(REGION).min(from + SCRUB_STEP);
        compare(attacher, volume, from..done, OnLoss::Report).await?;
    }
    Ok(())
}

fn regions_of(bytes: &Range<u64>) -> Range<u32> {
    (bytes.start / REGION) as u32..bytes.end.div_ceil(REGION) as u32
}

fn lost_regions(state: &State, record: &Volume) -> BTreeSet<u32> {
    state.lost_blocks(record).map(|run| (run.offset / REGION) as u32).collect()
}

/// A number that rises once in each `interval`, at a time that depends on the volume.
fn scrub_turn(volume: VolumeId, interval: Duration, unix_seconds: u64) -> u64 {
    let interval = interval.as_secs().max(1);
    let offset = u128::from_le_bytes(*volume.as_bytes()) % u128::from(interval);
    (unix_seconds + offset as u64) / interval
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_volume_has_one_turn_per_interval_at_a_time_of_its_own() {
        let interval = Duration::from_secs(100);
        let due = |id: u8| -> Vec<u64> {
            let turn = |now| scrub_turn(VolumeId::from_bytes([id; 16]), interval, now);
            (1000..1300).filter(|now| turn(*now) != turn(now - 1)).collect()
        };
        assert_eq!(due(1).len(), 3);
        assert_eq!(due(1)[1] - due(1)[0], 100);
        assert_ne!(due(1), due(2));
    }
}
