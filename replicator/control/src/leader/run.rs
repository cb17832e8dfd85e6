//! The Raft leader's control loop. It registers nodes, marks silent nodes down, completes
//! fences (R6, R7), replaces replicas (R27), has volumes reverted to snapshots (R26)
//! and chooses the voters.
//!
//! [`policy::leader`] decides what to do; this module executes it.

use super::part::Leader;
use super::transfer::transfer_leadership;
use crate::attach;
use crate::clock::boottime;
use crate::node::{Node, new_replica};
use crate::snapshots::additional_replica;
use crate::status::CommandError;
use crate::steps::{Ended, Pace, Steps};
use core::time::Duration;
use futures::stream::{FuturesUnordered, StreamExt};
use hostio::watchdog::Pulse;
use metadata::{Change, ChangeError, Command, RaftStatus, State};
use policy::fence::{Action, Candidate, fence_instance};
use policy::leader::{Key, Step};
use policy::liveness::{HEARTBEAT_INTERVAL, QuorumHistory};
use policy::{replace, snapshot};
use runtime::{sleep, timeout};
use std::sync::Arc;
use tonic::Status;
use types::{Epoch, NodeId, VolumeId};

/// How often the leader checks its timers.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// How long one command may take before it is tried again.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a read index. A leader without a quorum never gets one.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the leader waits for a node that reverts a volume. The work continues afterwards.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Deadline of a revert or offline rebuild request.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one attempt to seal may take: a replica waits out a lease of 3 s (R3).
const SEAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the control loop whenever this node is the leader.
pub(super) async fn run(leader: Arc<Leader>, pulse: Pulse) {
    let node = &leader.node;
    let mut status = node.meta.watch_status();
    let mut history = QuorumHistory::default();
    loop {
        pulse.rest();
        let here = node.config.node;
        let leads = |status: &RaftStatus| {
            history.observe(status.leader.is_some(), node.meta.state().pace(), boottime());
            status.leader == Some(here)
        };
        let RaftStatus { term, predecessor, .. } = match status.wait_for(leads).await {
            Ok(leading) => leading.clone(),
            Err(_) => return,
        };
        tracing::info!(node = %here, term, "this node is now the leader");
        let monitor = history.monitor(&node.config.timeouts, predecessor, boottime());
        leader.heartbeats.restart(monitor, &node.config);
        lead(&leader, term, &pulse).await;
        tracing::info!(node = %here, term, "this node is no longer the leader");
    }
}

/// Runs the control loop for one term.
async fn lead(leader: &Arc<Leader>, term: u64, pulse: &Pulse) {
    let mut applied = leader.node.meta.watch();
    let mut status = leader.node.meta.watch_status();
    let mut interval = Duration::ZERO;
    // Dropping this when the term ends cancels all running steps.
    let mut steps = Steps::new();
    // Until a read index is confirmed, the state may predate this term (R6).
    let mut current = false;
    loop {
        pulse.here();
        tokio::select! {
            biased;
            // Every branch leads to the same planning, but only this one frees the slots of steps.
            () = steps.progress() => {}
            () = sleep(crate::clock::until_next(interval)) => {}
            changed = applied.changed() => if changed.is_err() { return },
            changed = status.changed() => if changed.is_err() { return },
            () = leader.heartbeats.node_changed.notified() => {}
        }
        {
            let status = status.borrow_and_update();
            if status.leader != Some(leader.node.config.node) || status.term != term {
                return;
            }
        }
        if !current {
            current = is_current(&leader.node).await;
            interval = leader.node.meta.state().pace().scale(TICK_INTERVAL);
            continue;
        }
        applied.borrow_and_update();
        let state = leader.node.meta.state();
        interval = tick_interval(leader, &state);
        for (key, step) in leader.heartbeats.steps(&state, leader.node.config.node) {
            let leader = Arc::clone(leader);
            let pace = pace(&step, &state);
            steps.begin(key, pace, move || async move { carry_out(&leader, step).await });
        }
    }
}

/// Frequent ticks only serve to declare a node down on time, so they begin when a heartbeat is late.
fn tick_interval(leader: &Leader, state: &State) -> Duration {
    let heartbeat = state.pace().scale(HEARTBEAT_INTERVAL);
    let late = |id| leader.heartbeats.silence(id).is_none_or(|time| time > 2 * heartbeat);
    if state.nodes.keys().copied().any(late) {
        state.pace().scale(TICK_INTERVAL)
    } else {
        heartbeat
    }
}

/// A node that reverts a volume responds slowly, and a down node not at all. Such steps must not
/// delay the fences and seals of other volumes.
fn pace(step: &Step, state: &State) -> Pace {
    match step {
        Step::Replace(replace::Action::RebuildOffline { .. })
        | Step::Snapshot(snapshot::Action::Revert { .. }) => Pace::Slow,
        Step::Fencing(Action::Seal { candidates, .. })
            if candidates.iter().all(|candidate| {
                !state.nodes.get(&candidate.node).is_some_and(|node| node.serves(candidate.pool))
            }) =>
        {
            Pace::Unreachable
        }
        _ => Pace::Fast,
    }
}

async fn carry_out(leader: &Leader, step: Step) -> Ended {
    match step {
        Step::Register(info) => {
            // RegisterNode or NodeUp: the state may have moved on since the step was planned.
            let register = policy::leader::register(&leader.node.meta.state(), info);
            command(&leader.node, register).await
        }
        Step::Abort(abort) => command(&leader.node, abort).await,
        Step::Finalize(version) => {
            command(&leader.node, Command::FinalizeUpgrade { version }).await
        }
        Step::Down(down) => declare_down(leader, down).await,
        Step::Fencing(Action::Fence { volume, expected_epoch, node: down }) => {
            tracing::warn!(%volume, epoch = %expected_epoch, node = %down, "fencing: the attached node is down");
            command(&leader.node, Command::Fence { volume, expected_epoch }).await
        }
        Step::Fencing(Action::Seal { volume, epoch, candidates }) => {
            seal(leader, volume, epoch, candidates).await
        }
        Step::Replace(action) => replace_replica(leader, action).await,
        Step::Snapshot(snapshot::Action::Revert { volume, node: at }) => {
            revert(leader, volume, at).await
        }
        Step::Snapshot(action) => match action.command() {
            Some(proposal) => command(&leader.node, proposal).await,
            None => Ended::Done,
        },
        Step::Membership(change) => change_membership(leader, change).await,
    }
}

async fn change_membership(leader: &Leader, change: Change) -> Ended {
    match leader.node.meta.change_membership(change).await {
        Ok(_) => {
            tracing::info!(?change, "the Raft membership changed");
            Ended::Done
        }
        Err(ChangeError::NotCaughtUp { node: learner, .. }) => {
            leader.heartbeats.lags(learner);
            Ended::Again
        }
        Err(ChangeError::IsLeader(_)) => {
            transfer_leadership(&leader.node).await;
            Ended::Again
        }
        // Another change is in progress.
        Err(_) => Ended::Again,
    }
}

async fn command(node: &Node, command: Command) -> Ended {
    match node.proposer.decide(command.clone(), COMMAND_TIMEOUT).await {
        Ok(_) => Ended::Done,
        Err(error) => {
            tracing::warn!(?command, %error, "the leader's command failed");
            match error {
                CommandError::Refused(_) => Ended::Refused,
                CommandError::Unknown { .. } => Ended::Again,
            }
        }
    }
}

/// Whether this node has a quorum now and has applied all earlier commits (R6).
async fn is_current(node: &Node) -> bool {
    matches!(timeout(READ_INDEX_TIMEOUT, node.proposer.leader_state()).await, Ok(Ok(_)))
}

async fn declare_down(leader: &Leader, down: NodeId) -> Ended {
    // A leader without a quorum must not decide (R6), and a heartbeat may have arrived meanwhile.
    if !is_current(&leader.node).await || !leader.heartbeats.is_silent(down) {
        return Ended::Again;
    }
    command(&leader.node, Command::NodeDown { node: down }).await
}

/// Adds, moves, rebuilds or removes a replica, if that is still needed after a read index (R6).
async fn replace_replica(leader: &Leader, action: replace::Action) -> Ended {
    let _admission = match Key::of(&action) {
        Key::Add => Some(leader.heartbeats.admission.lock().await),
        _ => None,
    };
    if !is_current(&leader.node).await
        || !leader.heartbeats.confirms(&leader.node.meta.state(), action)
    {
        return Ended::Again;
    }
    tracing::info!(node = %leader.node.config.node, ?action, "replacing a replica");
    if let replace::Action::RebuildOffline { volume, node: at, .. } = action {
        return rebuild_offline(leader, volume, at).await;
    }
    let added = match action.destination() {
        Some(at) => Some(additional_replica(&leader.snapshots, action.volume(), at).await),
        None => None,
    };
    match action.command(|at| added.as_ref().map_or_else(|| new_replica(at), |(new, _)| *new)) {
        Some(proposal) => command(&leader.node, proposal).await,
        None => Ended::Done,
    }
}

/// Asks node `at` to start rebuilding the replicas of a detached volume.
async fn rebuild_offline(leader: &Leader, volume: VolumeId, at: NodeId) -> Ended {
    let asked = async {
        if at == leader.node.config.node {
            return attach::rebuild_offline(&leader.attacher, volume).await;
        }
        let peer = leader.node.peer(at, CALL_TIMEOUT)?;
        peer.rebuild_offline(&volume.to_string()).await.map_err(call_status)
    };
    answered(leader, volume, at, "the offline rebuild did not start", asked).await
}

/// Asks node `at` to revert a volume.
async fn revert(leader: &Leader, volume: VolumeId, at: NodeId) -> Ended {
    tracing::info!(%volume, node = %at, "asking the node to revert a volume");
    let asked = async {
        if at == leader.node.config.node {
            return attach::revert(&leader.attacher, volume).await;
        }
        let peer = leader.node.peer(at, CALL_TIMEOUT)?;
        peer.finish_revert(&volume.to_string()).await.map_err(call_status)
    };
    answered(leader, volume, at, "the volume was not reverted", asked).await
}

fn call_status(error: client::Error) -> Status {
    Status::new(error.code(), error.to_string())
}

/// Awaits a background request to node `at`, and logs `refused` if it fails.
async fn answered(
    leader: &Leader,
    volume: VolumeId,
    at: NodeId,
    refused: &str,
    asked: impl Future<Output = Result<(), Status>>,
) -> Ended {
    match timeout(REQUEST_TIMEOUT, asked).await {
        Ok(Ok(())) => {
            leader.heartbeats.record_step(volume, None);
            Ended::Done
        }
        Ok(Err(status)) => {
            leader.heartbeats.record_step(volume, Some(format!("{refused}: {}", status.message())));
            tracing::warn!(%volume, node = %at, error = status.message(), "{refused}");
            Ended::Refused
        }
        // The volume's record shows whether the work has started.
        Err(_) => Ended::Refused,
    }
}

/// Tries to seal all candidates, and commits the first that succeeds (R7).
async fn seal(
    leader: &Leader,
    volume: VolumeId,
    epoch: Epoch,
    candidates: Vec<Candidate>,
) -> Ended {
    let mut attempts: FuturesUnordered<_> = candidates
        .into_iter()
        .map(|candidate| {
            let hello = wire::Hello {
                cluster: leader.node.config.cluster,
                to: candidate.node,
                pool: candidate.pool,
                volume,
                replica: candidate.replica,
                incarnation: candidate.incarnation,
                sealed: candidate.sealed,
                epoch,
                instance: fence_instance(volume, epoch),
                process: leader.node.process,
                role: wire::Role::Sealer,
            };
            async move {
                let sealed =
                    timeout(SEAL_TIMEOUT, leader.data.seal(hello, candidate.address)).await;
                (candidate, sealed)
            }
        })
        .collect();
    while let Some((candidate, sealed)) = attempts.next().await {
        let replica = candidate.replica;
        let at = candidate.node;
        match sealed {
            Ok(Ok(_)) => {
                tracing::info!(%volume, %epoch, %replica, node = %at, "sealed");
                return command(&leader.node, Command::FenceSealed { volume, epoch, replica })
                    .await;
            }
            Ok(Err(error)) => {
                tracing::warn!(%volume, %epoch, %replica, node = %at, %error, "seal failed");
            }
            Err(_) => {
                tracing::warn!(%volume, %epoch, %replica, node = %at, "seal timed out");
            }
        }
    }
    Ended::Again
}
