//! The control plane of a node. It mirrors `replicator/src/control`, with simulated calls and
//! timers instead of gRPC and tasks. As in the daemon, the `policy` crate makes the decisions; this
//! module only executes them, in the daemon's order. Comments name the daemon code that each part
//! mirrors.

mod attach;
mod call;
mod catalog;
mod groups;
mod leader;
mod offline_rebuild;
mod operation;
mod pool;
mod propose;
mod recovery;
mod requests;
mod revert;
mod snapshots;
mod state;
mod steps;

pub use call::Call;
pub use operation::Outcome as AttachOutcome;
pub(crate) use requests::NOTHING;
pub use state::Control;

use crate::clock::MS;
use crate::meta::MetaInput;
use crate::node::index;
use crate::world::World;
use core::time::Duration;
use engine::Input as EngineInput;
use metadata::{Command, NodeInfo, PoolInfo, Suspension};
use policy::attachment;
use policy::capacity::{NodePools, Pool};
use policy::upgrade::Digest;
use requests::{After, Failure};
use types::{Epoch, NodeId, ReplicaId, VolumeId};

/// The grace period that a restarting daemon requests (`control::heartbeat`).
const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(15);

/// Data address of node index `n`; see `World::node_at`.
pub(crate) fn data_address(n: usize) -> String {
    format!("10.0.0.{}:7421", n + 1)
}

/// Control address of node index `n`.
pub(crate) fn control_address(n: usize) -> String {
    format!("10.0.0.{}:7420", n + 1)
}

impl World {
    pub(crate) fn control(&mut self, n: usize) -> Option<&mut Control> {
        self.nodes[n].process.as_mut().map(|process| &mut process.control)
    }

    /// The description that node `n` sends with its heartbeats.
    pub(crate) fn node_info(&self, n: usize) -> Option<NodeInfo> {
        let node = &self.nodes[n];
        let process = node.process.as_ref()?;
        let pools = self.disks(n).zip(&process.data.pools).map(|(at, pool)| PoolInfo {
            boot: self.drive(at).boot,
            path: at.to_string(),
            ..PoolInfo::new(self.pool_id(at), data_address(n), pool.bytes(self.local(n)))
        });
        Some(NodeInfo {
            node: node.id,
            name: format!("n{}", n + 1),
            control_address: control_address(n),
            data_address: data_address(n),
            pools: pools.collect(),
            zone: None,
            process: process.instance,
            build: metadata::Build { release: String::new(), versions: process.meta.versions },
        })
    }

    /// Used and free space in the pools of node `n` (`control::heartbeat`).
    pub(crate) fn pool_use(&self, n: usize) -> NodePools {
        let usage = |store: &store::Store| {
            let stats = store.stats();
            (stats.pool, Pool::of(&stats, &store.replicas()))
        };
        self.nodes[n].stores().map(usage).collect()
    }

    /// Sends a heartbeat to the leader (`control::heartbeat`).
    pub(crate) fn heartbeat(&mut self, n: usize) {
        if self.suspension(n).is_some() {
            return self.rejoin_when_suspended(n);
        }
        let Some(info) = self.node_info(n) else { return };
        if self.rng.one_in(3) {
            self.get(n);
        }
        let now = self.local(n);
        let pool = self.pool_use(n);
        let here = self.nodes[n].id;
        let leader = self.nodes[n].leader(self.now);
        let Some(process) = &mut self.nodes[n].process else { return };
        let grace_period =
            if process.control.restarts { RESTART_GRACE_PERIOD } else { Duration::ZERO };
        if leader == Some(here) {
            if let Some(leading) = &mut process.control.leading {
                leading.heartbeats.record_heartbeat(info, pool, now);
            }
            return;
        }
        // If the leader is unknown, the daemon tries each node in turn.
        for to in leader.map_or(0..self.nodes.len(), |leader| index(leader)..index(leader) + 1) {
            self.send_call(n, to, Call::Heartbeat { info: Box::new(info.clone()), grace_period });
        }
    }

    /// Handles SIGTERM on node `n`: transfers leadership, and announces the restart in all further
    /// heartbeats (`control::run`).
    pub(crate) fn begin_shutdown(&mut self, n: usize) {
        self.transfer_leadership(n);
        if let Some(control) = self.control(n) {
            control.restarts = true;
            self.heartbeat(n);
        }
    }

    /// Transfers leadership to another voter that is up (`control::leader_transfer`).
    pub(crate) fn transfer_leadership(&mut self, n: usize) {
        let Some(process) = &self.nodes[n].process else { return };
        let state = process.meta.state();
        let up = |id: &&NodeId| **id != self.nodes[n].id && !state.is_down(**id);
        let to = state.membership.voters.iter().find(up).copied();
        if let Some(to) = to.filter(|_| process.meta.status().role == metadata::Role::Leader) {
            self.meta_input(n, MetaInput::Step(metadata::Input::TransferLeadership(to)));
        }
    }

    /// Handles a heartbeat that arrived at node `n` (`control::peer`).
    pub(crate) fn heartbeat_received(&mut self, n: usize, info: NodeInfo, grace_period: Duration) {
        let now = self.local(n);
        let pool = self.pool_use(index(info.node));
        let theirs = self.state(index(info.node));
        let here = self.nodes[n].id;
        let Some(process) = &mut self.nodes[n].process else { return };
        if process.meta.status().leader == Some(here)
            && let Some(leading) = &mut process.control.leading
        {
            let node = info.node;
            leading.heartbeats.record_heartbeat(info, pool, now);
            let ours = process.meta.state();
            if let Some(theirs) = theirs.filter(|_| ours.attainable_version() > ours.version) {
                leading.heartbeats.upgrade.compare(node, Digest::of(&theirs), Digest::of(ours));
            }
            if !grace_period.is_zero() {
                leading.heartbeats.grant_grace_period(node, now.after(grace_period));
            }
        }
    }

    /// Wakes everything that waits for a change of the applied state or the Raft status.
    pub(crate) fn published(&mut self, n: usize) {
        let Some(process) = &mut self.nodes[n].process else { return };
        let applied = process.meta.state().applied;
        let changed = std::mem::replace(&mut process.control.seen, applied) != applied;
        self.follow_leadership(n);
        if changed {
            self.proposals_applied(n, applied);
            self.isrs_changed(n);
            self.follow_state(n);
            self.attachments_changed(n);
            self.disks(n).for_each(|at| self.reconcile_pool(at));
        } else if self.suspension(n) == Some(Suspension::Superseded) {
            self.follow_state(n);
        }
    }

    /// Runs the control plane's timers.
    pub(crate) fn round(&mut self, n: usize) {
        let Some(control) = self.control(n) else { return };
        control.rounds += 1;
        let second = control.rounds.is_multiple_of(2);
        let looks = control.rounds.is_multiple_of(40);
        if control.rounds % 20 == 1 {
            self.watch_generation(n);
        }
        self.disks(n).for_each(|at| self.reopen_pool(at));
        self.proposal_timers(n);
        self.attach_timers(n);
        self.offline_rebuild_timers(n);

        if looks {
            self.release_dead(n);
            for at in self.disks(n) {
                self.follow_size(at);
                self.follow_version(at);
            }
        }
        if second {
            self.lead(n);
            self.disks(n).for_each(|at| self.reconcile_pool(at));
        }
    }

    /// Fences superseded engines and sends member changes to the others
    /// (`control::attach::watch::follow`).
    fn follow_state(&mut self, n: usize) {
        let superseded = self.suspension(n) == Some(Suspension::Superseded);
        let here = self.nodes[n].id;
        let Some(process) = &mut self.nodes[n].process else { return };
        let state = std::sync::Arc::clone(process.meta.state());
        let control = &mut process.control;
        control.reported.retain(|volume, _| control.locals.contains_key(volume));
        let mut inputs = Vec::new();
        for (volume, local) in &mut control.locals {
            if superseded || !attachment::is_ours(&state, *volume, local.epoch, local.instance) {
                if !std::mem::replace(&mut local.failed, true) {
                    inputs.push((*volume, EngineInput::Fenced));
                }
                continue;
            }
            let Some(record) = state.volumes.get(volume) else { continue };
            let mut members = attachment::members(&state, record, here);
            members.iter_mut().for_each(|member| member.in_isr = false);
            if control.reported.get(volume) != Some(&members) {
                inputs.push((*volume, EngineInput::Members(members.clone())));
                control.reported.insert(*volume, members);
            }
            let size = record.size;
            inputs.push((*volume, EngineInput::Resize(size)));
        }
        for (volume, input) in inputs {
            self.engine_command(n, volume, input);
        }
    }

    /// Sends `input` to the engine of `volume`, if there is one.
    pub(crate) fn engine_command(&mut self, n: usize, volume: VolumeId, input: EngineInput) {
        let known = self.data_mut(n).is_some_and(|data| data.volumes.contains_key(&volume));
        if known {
            self.data_input(n, crate::data::Work::Engine(volume, input));
        }
    }

    /// Proposes an engine's ISR change (`control::isr::follow`).
    pub(crate) fn propose_isr(
        &mut self,
        n: usize,
        volume: VolumeId,
        epoch: Epoch,
        ticket: u64,
        isr_version: types::IsrVersion,
        change: engine::IsrChange,
    ) {
        let command = match change {
            engine::IsrChange::Shrink(remove) => {
                Command::ShrinkIsr { volume, epoch, isr_version, remove }
            }
            engine::IsrChange::Grow(add) => Command::GrowIsr { volume, epoch, isr_version, add },
        };
        self.propose(
            n,
            command,
            Duration::from_secs(1),
            After::Isr { volume, epoch, asked: isr_version, ticket },
        );
    }

    /// Reports a failed replica to Raft (`control::isr::follow`).
    pub(crate) fn replica_failed(
        &mut self,
        n: usize,
        replica: ReplicaId,
        reason: String,
        rolled_back: bool,
    ) {
        self.note(|| format!("node {}: replica {replica} failed: {reason}", n + 1));
        let failure = Failure { replica, rolled_back, epoch: self.epoch_of(n, replica), reason };
        self.report(n, failure);
    }

    /// Picks a random node with a running daemon, for the operator's commands.
    pub(crate) fn any_running(&mut self) -> Option<usize> {
        let now = self.now;
        let running: Vec<usize> =
            (0..self.nodes.len()).filter(|n| self.nodes[*n].is_running(now)).collect();
        self.rng.pick(&running)
    }

    /// Restarts the daemon of node `n` after a random delay, as systemd would.
    pub(crate) fn restart_later(&mut self, n: usize) {
        let delay = self.rng.between(50, 2_000) * MS;
        self.start_later(n, delay);
    }

    /// The ids of all cluster members, which any member may contact without knowing the leader.
    pub(crate) fn all_ids(&self) -> Vec<NodeId> {
        self.nodes.iter().filter(|node| node.member).map(|node| node.id).collect()
    }
}
