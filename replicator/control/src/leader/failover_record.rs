//! Records in Raft the time of each failover step that this node observes.
//!
//! This task only follows events, so no failover waits for it. The leader records the last
//! heartbeat, the node going down, the fence and the seal. The volume's new node records the attach
//! and the first write. The failover controller records the pod deletion through RecordFailover.

use super::part::Leader;
use crate::attach;
use crate::clock::unix_ms;
use core::time::Duration;
use metadata::{Command, EventKind, FailoverStep};
use runtime::{Instant, sleep};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;
use types::{Epoch, NodeId, VolumeId};

const RECORD_TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_WRITE_TIMEOUT: Duration = Duration::from_secs(120);
/// Also the precision of the first write's recorded time.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// When hundreds of volumes fail over at once, their records take turns and leave Raft and the data
/// threads to the failovers. The times of their first writes are then less precise.
struct Recorder {
    leader: Arc<Leader>,
    proposals: Semaphore,
    polls: Semaphore,
}

/// A fence of a volume that has not been attached since.
struct Fence {
    epoch: Epoch,
    from: NodeId,
    at: u64,
}

/// When this node saw another node go down.
struct Outage {
    /// The time of its last heartbeat; only known on the leader.
    heard: Option<u64>,
    at: u64,
}

/// A step of a failover, the node that it concerns, and its time.
struct TimedStep {
    step: FailoverStep,
    node: NodeId,
    unix_ms: u64,
}

/// Follows the events, forever.
pub(super) async fn run(leader: Arc<Leader>) {
    let node = &leader.node;
    let here = node.config.node;
    let begun = node.meta.state().applied;
    let recorder = Arc::new(Recorder {
        leader: Arc::clone(&leader),
        proposals: Semaphore::new(2),
        polls: Semaphore::new(8),
    });
    let mut events = node.meta.events(0);
    let mut outages: BTreeMap<NodeId, Outage> = BTreeMap::new();
    let mut fences: BTreeMap<VolumeId, Fence> = BTreeMap::new();
    while let Some(event) = events.next().await {
        let now = unix_ms();
        // For events applied before this daemon started, use the timestamp of the leader at that
        // time.
        let is_live = event.index > begun;
        let at = if is_live { now } else { event.unix_ms };
        if event.kind == EventKind::NodeDown
            && let Some(down) = event.node
        {
            let silence = leader.heartbeats.silence(down).filter(|_| is_live);
            let heard = silence.map(|silence| {
                now.saturating_sub(u64::try_from(silence.as_millis()).unwrap_or(u64::MAX))
            });
            outages.insert(down, Outage { heard, at });
        }
        let Some(volume) = event.volume else { continue };
        let Some(epoch) = event.epoch else { continue };
        let Some(about) = event.node else { continue };
        match event.kind {
            EventKind::Fenced => {
                fences.insert(volume, Fence { epoch, from: about, at });
            }
            EventKind::Sealed if is_live && node.meta.raft_status().leader == Some(here) => {
                let Some(fence) = fences.get(&volume).filter(|fence| fence.epoch == epoch) else {
                    continue;
                };
                let steps = steps_until_seal(fence, outages.get(&fence.from), about, now);
                runtime::spawn(note(Arc::clone(&recorder), volume, epoch, steps));
            }
            EventKind::Attached => {
                if let Some(fence) = fences.remove(&volume)
                    && is_live
                    && about == here
                    && about != fence.from
                {
                    runtime::spawn(follow(Arc::clone(&recorder), volume, fence.epoch, now));
                }
            }
            EventKind::VolumeDeleted => drop(fences.remove(&volume)),
            _ => {}
        }
    }
}

/// The steps of a failover up to the seal on `sealed_on`. A step whose time is unknown is left out.
fn steps_until_seal(
    fence: &Fence,
    outage: Option<&Outage>,
    sealed_on: NodeId,
    sealed_at: u64,
) -> Vec<TimedStep> {
    let node = fence.from;
    let mut steps = Vec::new();
    if let Some(outage) = outage {
        if let Some(heard) = outage.heard {
            steps.push(TimedStep { step: FailoverStep::LastHeartbeat, node, unix_ms: heard });
        }
        steps.push(TimedStep { step: FailoverStep::Down, node, unix_ms: outage.at });
    }
    steps.push(TimedStep { step: FailoverStep::Fenced, node, unix_ms: fence.at });
    steps.push(TimedStep { step: FailoverStep::Sealed, node: sealed_on, unix_ms: sealed_at });
    steps.retain(|step| step.unix_ms != 0);
    steps
}

/// Records the remaining steps of a failover to this node, which attached the volume at `attached`.
async fn follow(recorder: Arc<Recorder>, volume: VolumeId, fence: Epoch, attached: u64) {
    let here = recorder.leader.node.config.node;
    let steps = vec![TimedStep { step: FailoverStep::Attached, node: here, unix_ms: attached }];
    note(Arc::clone(&recorder), volume, fence, steps).await;
    let deadline = Instant::now() + FIRST_WRITE_TIMEOUT;
    while Instant::now() < deadline {
        let turn = recorder.polls.acquire().await;
        let attachment = attach::describe(&recorder.leader.attacher, volume).await;
        if attachment.is_some_and(|attachment| attachment.writes > 0) {
            let steps =
                vec![TimedStep { step: FailoverStep::Written, node: here, unix_ms: unix_ms() }];
            drop(turn);
            return note(Arc::clone(&recorder), volume, fence, steps).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn note(recorder: Arc<Recorder>, volume: VolumeId, epoch: Epoch, steps: Vec<TimedStep>) {
    let _turn = recorder.proposals.acquire().await;
    for TimedStep { step, node, unix_ms } in steps {
        let note = Command::RecordFailover { volume, epoch, node, step, unix_ms };
        if let Err(error) = recorder.leader.node.proposer.propose(note, RECORD_TIMEOUT).await {
            tracing::warn!(%volume, ?step, %error, "cannot record a failover step");
        }
    }
}
