//! Shows what an engine reports to the checkers, and passes it on to the control plane.

use super::state::respond;
use crate::counters::Counter;
use crate::world::World;
use data::{DataError, DataEvent};
use engine::{IsrChange, Output};
use types::{Epoch, REGION, VolumeId};

impl World {
    pub(super) fn report(&mut self, n: usize, event: DataEvent) {
        if let Some(data) = self.data_mut(n) {
            // The control plane may have ended.
            let _ = data.events.send(event);
        }
    }

    pub(super) fn engine_report(
        &mut self,
        n: usize,
        volume: VolumeId,
        epoch: Epoch,
        output: Output,
    ) {
        self.note(|| format!("node {} epoch {epoch} of {volume}: {output:?}", n + 1));
        self.check_report(n, volume, epoch, &output);
        self.answer_command(n, volume, &output);
        if let Some(event) = event_of(volume, epoch, output) {
            self.report(n, event);
        }
    }

    fn check_report(&mut self, n: usize, volume: VolumeId, epoch: Epoch, output: &Output) {
        match output {
            Output::Activate { isr } => {
                self.check_left_out(n, volume, epoch, |replica| {
                    isr.iter().all(|member| member.replica != *replica)
                });
                self.checks.isr.reconciled(volume, epoch, self.now);
            }
            // Raft rejects a proposal for an older ISR version.
            Output::Propose { version, change: IsrChange::Shrink(remove), .. }
                if self.checks.isr.version(volume) == Some(*version) =>
            {
                self.check_left_out(n, volume, epoch, |replica| remove.contains(replica));
                self.check_dropped(n, volume, epoch, remove);
                let now = self.now;
                if !remove.is_empty()
                    && let Some(attached) = self.attached_mut(n, volume)
                {
                    let previous = std::mem::replace(&mut attached.shrunk, now);
                    self.check_survivor(n, volume, remove, previous);
                }
            }
            Output::Resynced { replica, .. } => {
                let attached = self.attached_mut(n, volume);
                if attached.is_some_and(|attached| !attached.eras.has_synced_copies(*replica)) {
                    return self
                        .violation(format!("isr: {replica} is about to join without a flush"));
                }
                self.counters.count(Counter::Resyncs, 1);
                if self.client_at(n, volume).is_none() {
                    self.counters.count(Counter::OfflineRebuilds, 1);
                }
                self.checks.isr.resynced(*replica, self.now);
            }
            Output::ReplicasDiffer { blocks } => self.check_scrub(volume, epoch, *blocks),
            Output::Compared { result: Some(result), .. } => {
                self.check_scrub(volume, epoch, result.different)
            }
            Output::AtBarrier { .. } => self.group_step(),
            Output::Paused => self.counters.count(Counter::Pauses, 1),
            Output::Failed { reason } => self.check_engine_failed(n, volume, epoch, reason),
            _ => {}
        }
    }

    /// Answers the command that waits for `output`, if any.
    fn answer_command(&mut self, n: usize, volume: VolumeId, output: &Output) {
        let Some(attached) = self.attached_mut(n, volume) else { return };
        let pending = &mut attached.pending;
        match output {
            Output::Activate { isr } => respond(pending.start.take(), Ok(isr.clone())),
            Output::Failed { reason } => {
                respond(pending.start.take(), Err(DataError::Engine(reason.clone())))
            }
            Output::Reverted { ticket, result } => {
                respond(pending.reverts.remove(ticket), result.clone().map_err(DataError::Revert))
            }
            Output::AtBarrier { ticket, barrier } => {
                if let Some((job, _)) = pending.snapshots.get(ticket)
                    && let Some(barriers) = &job.barriers
                {
                    let _ = barriers.send(*barrier);
                }
            }
            Output::Snapshot { ticket, result } => {
                let Some((job, answer)) = pending.snapshots.remove(ticket) else { return };
                let _ = answer.send(result.clone().map_err(DataError::Snapshot));
                if let Ok(taken) = result {
                    self.counters.count(Counter::Snapshots, 1);
                    self.remember_snapshot(volume, (job.snapshot, taken.epoch), &taken.replicas);
                }
            }
            Output::ComparisonFailed { ticket, node } => {
                let Some((_, answer)) = pending.compares.remove(ticket) else { return };
                let _ = answer.send(Err(DataError::ComparisonFailed(*node)));
            }
            Output::Compared { ticket, result } => {
                let Some((bytes, answer)) = pending.compares.remove(ticket) else { return };
                let _ = answer.send(result.clone().ok_or(DataError::Comparison));
                // The API asks for all bytes. The patrol scrubs in steps, and rechecks single regions.
                if result.is_some() && !self.healing && bytes.end - bytes.start > REGION {
                    let counter =
                        if bytes.end == u64::MAX { Counter::Scrubs } else { Counter::PatrolScrubs };
                    self.counters.count(counter, 1);
                }
            }
            _ => {}
        }
    }
}

fn event_of(volume: VolumeId, epoch: Epoch, output: Output) -> Option<DataEvent> {
    Some(match output {
        Output::Propose { ticket, version: isr_version, change } => match change {
            IsrChange::Shrink(remove) => {
                DataEvent::ShrinkIsr { volume, epoch, isr_version, remove, ticket }
            }
            IsrChange::Grow { add, met_damage } => {
                DataEvent::GrowIsr { volume, epoch, isr_version, add, met_damage, ticket }
            }
        },
        Output::Resynced { replica, progress } => DataEvent::ResyncDone {
            volume,
            replica,
            total: progress.total,
            copied: progress.copied,
        },
        Output::ReplicaFailed { replica, reason, rolled_back } => {
            DataEvent::ReplicaFailed { replica, reason, rolled_back }
        }
        Output::Repaired { replica, blocks } => DataEvent::Repaired { volume, replica, blocks },
        Output::Checked { region, lost } => DataEvent::Checked { volume, region, lost },
        Output::SourceDamaged { region } => DataEvent::SourceDamaged { volume, region },
        Output::ReplicasDiffer { blocks } => DataEvent::ReplicasDiffer { volume, blocks },
        Output::SpaceWait { waiting } => DataEvent::SpaceWait { volume, epoch, waiting },
        Output::Paused => DataEvent::Paused { volume, epoch },
        Output::Failed { reason } => DataEvent::EngineFailed { volume, epoch, reason },
        _ => return None,
    })
}
