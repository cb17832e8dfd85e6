//! Applies commands to the state, deterministically and atomically (R1). A refused command changes
//! only the applied index and its timeline.
//!
//! Nodes of different releases apply the same log, so a rule may change only behind a test of
//! [`State::version`] (R33).

mod attach;
mod backup;
mod change;
mod disk;
mod failover;
mod group;
mod key;
mod last_copy;
mod loss;
mod migration;
mod node;
mod orphan;
mod refusals;
mod rejoin;
mod replica;
mod revert;
mod salvage;
mod share;
mod snapshot;
mod volume;

pub use change::Changed;
pub use salvage::orphaned_by_salvage;

use crate::command::Command;
use crate::event::Event;
use crate::history::Changes;
use crate::outcome::Outcome;
use crate::state::{Membership, State};
use crate::version::ClusterVersion;
use change::Change;
use std::collections::BTreeSet;

/// The effects of one command, besides advancing the applied index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The answer for the proposer.
    pub outcome: Outcome,
    /// The events that the command caused, in order. They are also added to [`State::events`].
    pub events: Vec<Event>,
    /// The records that have to be persisted.
    pub changed: BTreeSet<Changed>,
}

impl State {
    /// Applies the command in log entry `index` of `term`, which was proposed at `unix_ms`. The
    /// caller must apply each entry exactly once, in order.
    pub fn apply(&mut self, index: u64, term: u64, unix_ms: u64, command: &Command) -> Applied {
        self.applied = index;
        self.applied_term = term;
        let mut change = Change { index, unix_ms, ..Change::default() };
        let snapshots = self.snapshots.clone();
        let outcome = change.command(self, command);
        let outcome = outcome.and_then(|done| change.update_shares(self).and(Ok(done)));
        change.record_departures(self);
        change.commit(self, &snapshots);
        self.extend_timeline(Some(unix_ms));
        debug_assert!(outcome.is_ok() || change.events.is_empty());
        Applied { outcome, events: change.events, changed: change.changed }
    }

    /// Applies an entry without a command: a new leader's first entry, or a membership change.
    pub fn apply_empty(&mut self, index: u64, term: u64, membership: Option<Membership>) {
        self.applied = index;
        self.applied_term = term;
        self.history.record(index, Changes::default());
        self.extend_timeline(None);
        if let Some(membership) = membership {
            self.membership = membership;
        }
    }

    fn extend_timeline(&mut self, unix_ms: Option<u64>) {
        if self.version >= ClusterVersion::LAST_COPY {
            self.timeline.record(self.applied, self.applied_term, unix_ms);
        }
    }
}

impl Change {
    fn command(&mut self, state: &mut State, command: &Command) -> Outcome {
        match command {
            Command::RegisterNode(info) => self.register_node(state, info),
            Command::AddNode { node, name, control_address } => {
                self.add_node(state, *node, name, control_address)
            }
            Command::RemoveNode { node } => self.remove_node(state, *node),
            Command::Rejoin { node, boots, rolled_back } => {
                self.rejoin(state, *node, boots, *rolled_back)
            }
            Command::ReplaceNode { old, new } => self.replace_node(state, *old, new),
            Command::AbandonReplicas { node } => self.abandon_replicas(state, *node),
            Command::FinalizeUpgrade { version } => self.finalize_upgrade(state, *version),
            Command::NodeDown { node } => self.node_down(state, *node),
            Command::NodeUp { node, process } => self.node_up(state, *node, *process),
            Command::CreateVolume {
                volume,
                name,
                size,
                requested_size,
                claim,
                repl,
                class,
                fs_type,
                pinned,
                constraints,
                source,
                source_bytes,
                replicas,
                encrypted,
            } => {
                let spec = volume::Spec {
                    volume: *volume,
                    name,
                    size: *size,
                    requested_size: *requested_size,
                    claim,
                    repl: *repl,
                    class: *class,
                    fs_type: *fs_type,
                    pinned: *pinned,
                    constraints,
                    source: *source,
                    source_bytes: *source_bytes,
                    encrypted: *encrypted,
                };
                self.create_volume(state, &spec, replicas)
            }
            Command::ReplicaReady { replica } => self.replica_ready(state, *replica),
            Command::ReplicaRolledBack { replica, reason } => {
                self.replica_rolled_back(state, *replica, reason)
            }
            Command::ReplicaRestored { replica, sealed } => {
                self.replica_restored(state, *replica, *sealed)
            }
            Command::SetPoolMode { at, mode } => self.set_pool_mode(state, *at, *mode),
            Command::RemovePool { at } => self.remove_pool(state, *at),
            Command::ReplacePool { node, old, new } => self.replace_pool(state, *node, *old, *new),
            Command::ReplicaFailed { replica, reason } => {
                self.replica_failed(state, *replica, reason)
            }
            Command::AddReplica { volume, added, replica } => {
                self.add_replica(state, *volume, *added, replica)
            }
            Command::PauseResync { replica, paused } => self.pause_resync(state, *replica, *paused),
            Command::AbortPopulate { volume, reason } => {
                self.abort_populate(state, *volume, reason)
            }
            Command::RemoveReplica { volume, replica, isr_version } => {
                self.remove_replica(state, *volume, *replica, *isr_version)
            }
            Command::ModifyVolume { volume, modified, repl, class } => {
                self.modify_volume(state, *volume, *modified, *repl, *class)
            }
            Command::RecordBackup { volume, last_unix_ms, due_unix_ms, sequence } => {
                self.record_backup(state, *volume, *last_unix_ms, *due_unix_ms, *sequence)
            }
            Command::RecordRestore { volume, epoch, restore } => {
                self.record_restore(state, *volume, *epoch, *restore)
            }
            Command::RecordLoss { volume, checked_from, checked_to, lost } => {
                let report = crate::LossReport::new(*checked_from..*checked_to, lost);
                self.record_loss(state, *volume, &report)
            }
            Command::ReportLoss { volume, report } => self.record_loss(state, *volume, report),
            Command::RecordComparison { volume, replicas_differ } => {
                self.record_comparison(state, *volume, *replicas_differ)
            }
            Command::AcceptLoss { volume, snapshots } => {
                self.accept_loss(state, *volume, snapshots)
            }
            Command::RestrictVolume { volume, modified, allowed } => {
                self.restrict_volume(state, *volume, *modified, allowed)
            }
            Command::LimitVolume {
                volume,
                modified,
                iops,
                bandwidth,
                io_timeout,
                write_through,
            } => {
                let change = volume::LimitChange {
                    iops: *iops,
                    bandwidth: *bandwidth,
                    io_timeout: *io_timeout,
                    write_through: *write_through,
                };
                self.limit_volume(state, *volume, *modified, &change)
            }
            Command::BindVolume { volume, claim, binding } => {
                self.bind_volume(state, *volume, claim, binding)
            }
            Command::BindSnapshot { snapshot, claim } => {
                self.bind_snapshot(state, *snapshot, claim)
            }
            Command::MoveReplica { volume, added, from, to } => {
                self.move_replica(state, *volume, *added, *from, to)
            }
            Command::ReleaseReplica { volume, replica, isr_version } => {
                self.release_replica(state, *volume, *replica, *isr_version)
            }
            Command::DeleteVolume { volume, only_if_incomplete } => {
                self.delete_volume(state, *volume, *only_if_incomplete)
            }
            Command::ReplicaDeleted { replica } => self.replica_deleted(state, *replica),
            Command::ExpandBegin { volume, size, requested_size } => {
                self.expand_begin(state, *volume, *size, *requested_size)
            }
            Command::ReplicaResized { replica, size } => {
                self.replica_resized(state, *replica, *size)
            }
            Command::BeginAttach { volume, node, instance, expected_epoch, internal } => {
                let spec = attach::Spec {
                    node: *node,
                    instance: *instance,
                    expected: *expected_epoch,
                    internal: *internal,
                };
                self.begin_attach(state, *volume, &spec)
            }
            Command::Activate { volume, epoch, instance, isr, isr_version } => {
                self.activate(state, *volume, *epoch, *instance, isr, *isr_version)
            }
            Command::Detach { volume, epoch, instance, clean } => {
                self.detach(state, *volume, *epoch, *instance, *clean)
            }
            Command::Fence { volume, expected_epoch } => {
                self.fence(state, *volume, *expected_epoch)
            }
            Command::FenceSealed { volume, epoch, replica } => {
                self.fence_sealed(state, *volume, *epoch, *replica)
            }
            Command::ShrinkIsr { volume, epoch, isr_version, remove } => {
                self.shrink_isr(state, *volume, *epoch, *isr_version, remove)
            }
            Command::GrowIsr { volume, epoch, isr_version, add, met_damage } => {
                self.grow_isr(state, *volume, *epoch, *isr_version, *add, *met_damage)
            }
            Command::Scrubbed { volume, epoch, isr_version } => {
                self.scrubbed(state, *volume, *epoch, *isr_version)
            }
            Command::CreateSnapshot { snapshot, name, volume, created_unix_ms, hidden } => {
                let spec = snapshot::Spec {
                    snapshot: *snapshot,
                    name,
                    volume: *volume,
                    created_unix_ms: *created_unix_ms,
                    hidden: *hidden,
                };
                self.create_snapshot(state, &spec)
            }
            Command::SnapshotTaken { snapshot, epoch, isr_version, replicas } => {
                self.snapshot_taken(state, *snapshot, *epoch, *isr_version, replicas)
            }
            Command::AbortSnapshot { snapshot } => self.abort_snapshot(state, *snapshot),
            Command::DeleteSnapshot { snapshot } => self.delete_snapshot(state, *snapshot),
            Command::CommitGroup { group, name, members } => {
                self.commit_group(state, *group, name, members)
            }
            Command::DeleteGroup { group } => self.delete_group(state, *group),
            Command::SnapshotDropped { snapshot, replica } => {
                self.snapshot_dropped(state, *snapshot, *replica)
            }
            Command::BeginRevert { volume, last_written, to, undo, undo_name } => {
                self.begin_revert(state, *volume, *last_written, *to, *undo, undo_name)
            }
            Command::Reverted { volume, epoch, to } => self.reverted(state, *volume, *epoch, *to),
            Command::Populated { volume, epoch } => self.populated(state, *volume, *epoch),
            Command::SalvageVolume { volume, isr_version, from, user } => {
                self.salvage_volume(state, *volume, *isr_version, from, user)
            }
            Command::ReplicaAhead { found, key } => self.replica_ahead(state, found, key.as_ref()),
            Command::AdoptReplica(adoption) => self.adopt_replica(state, adoption),
            Command::AdoptSnapshot(record) => self.adopt_snapshot(state, record),
            Command::DeleteOrphanSnapshot { volume, snapshot } => {
                self.delete_orphan_snapshot(state, *volume, *snapshot)
            }
            Command::JoinShare { volume, node, session } => {
                self.join_share(state, *volume, *node, *session)
            }
            Command::LeaveShare { volume, node, session } => {
                self.leave_share(state, *volume, *node, *session)
            }
            Command::ConfirmShare { volume, epoch, port, cut_off } => {
                self.confirm_share(state, *volume, *epoch, *port, cut_off)
            }
            Command::FenceClient { volume, session } => self.fence_client(state, *volume, *session),
            Command::AllowMigration { volume, epoch } => {
                self.allow_migration(state, *volume, *epoch)
            }
            Command::BeginMigration { volume, epoch, node, id } => {
                self.begin_migration(state, *volume, *epoch, *node, *id)
            }
            Command::EndMigration { volume, node, id } => {
                self.leave_migration(state, *volume, *node, *id)
            }
            Command::AbortMigration { volume, target } => {
                self.abort_migration(state, *volume, *target)
            }
            Command::SetFailureTimeout { timeout } => {
                state.failure_timeout = *timeout;
                change::OK
            }
            Command::SetKey { volume, key } => self.set_key(state, *volume, key),
            Command::RecordAction { volume, message } => {
                self.record_action(state, *volume, message)
            }
            Command::RecordFailover { volume, epoch, node, step, unix_ms } => {
                self.record_failover(state, (*volume, *epoch), *node, *step, *unix_ms)
            }
        }
    }
}

#[cfg(test)]
mod tests;
