//! Attaching and detaching. Mirrors the daemon's `control::attach::{begin, end, internal}`.

use super::operation::{Operation, Outcome, Purpose, Stage};
use super::requests::After;
use super::state::Local;
use crate::counters::Counter;
use crate::world::World;
use core::time::Duration;
use engine::{EngineConfig, Input as EngineInput, IsrView};
use metadata::{Attachment, Command, Done, Outcome as MetaOutcome, Refused};
use policy::attachment::{
    AfterRefusal, RECHECK_INTERVAL, after_refusal, is_ours, members, situation,
};
use std::sync::Arc;
use types::{EngineInstance, Epoch, InSync, ReplicaId, VolumeId};
use uuid::Uuid;

const FENCE_TIMEOUT: Duration = Duration::from_secs(60);
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const INTERNAL_TIMEOUT: Duration = Duration::from_secs(5);

const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);
const START_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_secs(75);

impl World {
    /// Resumes the device of a client that outlived its daemon on node `n` (`resume::resume`).
    pub(crate) fn resume(&mut self, n: usize, volume: VolumeId, client: usize) {
        let now = self.local(n);
        let instance = EngineInstance(Uuid::from_u128(self.rng.id()));
        // Record the engine before Raft does, so that the next daemon recognises it as this
        // device's.
        let former = Some(self.clients[client].engines.clone());
        self.clients[client].engines.insert(instance);
        let Some(control) = self.control(n) else { return };
        let operation = Operation {
            deadline: now.after(RESUME_TIMEOUT),
            instance,
            former,
            ..Operation::new(Purpose::Client(client), true)
        };
        control.operations.insert(volume, operation);
        // The next step decides irrevocably whether the volume was taken over, so it needs current
        // state.
        self.catch_up(n, RESUME_TIMEOUT, After::CaughtUp { volume });
    }

    /// Continues after a catch-up. If `known`, all earlier commits are applied on this node.
    pub(super) fn caught_up(&mut self, n: usize, volume: VolumeId, known: bool) {
        let Some(operation) = self.operation(n, volume) else { return };
        match operation.stage {
            Stage::Releasing if known => self.release_record(n, volume),
            Stage::Releasing => self.released(n, volume, &None),
            _ if known => self.begin_epoch(n, volume),
            _ => self.abort_attach(n, volume),
        }
    }

    fn operation(&mut self, n: usize, volume: VolumeId) -> Option<&mut Operation> {
        self.control(n)?.operations.get_mut(&volume)
    }

    /// Starts attaching `volume` on node `n` for a client. Returns false if another operation is in
    /// progress there.
    pub(crate) fn attach(&mut self, n: usize, volume: VolumeId, client: usize) -> bool {
        let now = self.local(n);
        let instance = EngineInstance(Uuid::from_u128(self.rng.id()));
        let Some(process) = &mut self.nodes[n].process else { return false };
        if let Some(operation) = process.control.operations.get_mut(&volume) {
            operation.yield_requested = true;
            return false;
        }
        let state = process.meta.state();
        let healthy = process.control.locals.get(&volume).is_some_and(|local| {
            local.active
                && !local.failed
                && is_ours(state, volume, local.epoch, local.instance)
                && process.data.volumes.get(&volume).is_some_and(|v| v.engine.is_active())
        });
        if healthy {
            let epoch = process.control.locals[&volume].epoch;
            self.notify_client(client, Outcome::Attached(epoch));
            return true;
        }
        let operation = Operation {
            deadline: now.after(FENCE_TIMEOUT),
            instance,
            ..Operation::new(Purpose::Client(client), true)
        };
        process.control.operations.insert(volume, operation);
        self.clients[client].engines.insert(instance);
        self.tear_down(n, volume);
        true
    }

    /// Starts detaching `volume` on node `n`. Returns false if another operation is in progress
    /// there.
    pub(crate) fn detach(&mut self, n: usize, volume: VolumeId, client: usize) -> bool {
        let now = self.local(n);
        let Some(control) = self.control(n) else { return false };
        if control.operations.contains_key(&volume) {
            return false;
        }
        let operation = Operation {
            deadline: now.after(FENCE_TIMEOUT),
            ..Operation::new(Purpose::Client(client), false)
        };
        control.operations.insert(volume, operation);
        self.tear_down(n, volume);
        true
    }

    /// Removes the local part of an attachment, in any state (`end::tear_down`).
    pub(super) fn tear_down(&mut self, n: usize, volume: VolumeId) {
        let now = self.local(n);
        let Some(process) = &mut self.nodes[n].process else { return };
        let state = Arc::clone(process.meta.state());
        let control = &mut process.control;
        let Some(local) = control.locals.get(&volume).cloned() else {
            return self.torn_down(n, volume);
        };
        let failed = local.failed || !is_ours(&state, volume, local.epoch, local.instance);
        let Some(operation) = control.operations.get_mut(&volume) else { return };
        operation.here = Some((local.epoch, local.instance, !failed));
        operation.stage = Stage::Stopping { until: now.after(STOP_TIMEOUT) };
        if failed {
            self.engine_command(n, volume, EngineInput::Fenced);
        }
        let known = self.data_mut(n).is_some_and(|data| data.volumes.contains_key(&volume));
        if known {
            self.engine_command(n, volume, EngineInput::Stop);
        } else {
            self.engine_stopped(n, volume, false);
        }
    }

    /// Called when the engine of `volume` has stopped.
    pub(crate) fn engine_stopped(&mut self, n: usize, volume: VolumeId, clean: bool) {
        let Some(control) = self.control(n) else { return };
        control.locals.remove(&volume);
        if let Some(operation) = control.operations.get_mut(&volume)
            && matches!(operation.stage, Stage::Stopping { .. })
        {
            if let Some(here) = &mut operation.here {
                here.2 &= clean;
            }
            self.torn_down(n, volume);
        }
    }

    fn torn_down(&mut self, n: usize, volume: VolumeId) {
        let Some(operation) = self.operation(n, volume) else { return };
        if operation.attach {
            self.begin_epoch(n, volume);
        } else {
            self.release(n, volume);
        }
    }

    /// Requests a new epoch from Raft (`begin::begin_epoch`).
    pub(super) fn begin_epoch(&mut self, n: usize, volume: VolumeId) {
        let here = self.nodes[n].id;
        let Some(state) = self.state(n) else { return };
        let Some(operation) = self.operation(n, volume) else { return };
        operation.stage = Stage::Begin;
        operation.based_on = Some(Arc::clone(&state));
        let instance = operation.instance;
        let internal = !matches!(operation.purpose, Purpose::Client(_));
        let attached_engine =
            state.volumes.get(&volume).and_then(|record| record.attachment.instance());
        if let Some(former) = &operation.former
            && !attached_engine.is_some_and(|attached_engine| former.contains(&attached_engine))
        {
            // Taken over meanwhile.
            let former = former.clone();
            self.check_taken_over(n, volume, &former);
            return self.abort_attach(n, volume);
        }
        let expected_epoch = state.volumes.get(&volume).map_or(Epoch(0), |record| record.epoch);
        let begin = Command::BeginAttach { volume, node: here, instance, expected_epoch, internal };
        self.propose(n, begin, COMMAND_TIMEOUT, After::Begin { volume });
    }

    pub(crate) fn begun(&mut self, n: usize, volume: VolumeId, outcome: Option<MetaOutcome>) {
        let now = self.local(n);
        let Some(state) = self.state(n) else { return };
        let Some(operation) = self.operation(n, volume) else { return };
        match outcome {
            Some(Ok(Done::Epoch { epoch, .. })) => {
                operation.epoch = epoch;
                let instance = operation.instance;
                let local = Local { epoch, instance, active: false, failed: false };
                if let Some(control) = self.control(n) {
                    control.locals.insert(volume, local);
                }
                self.serve(n, volume, epoch, instance);
            }
            Some(Err(refused)) => match after_refusal(&refused) {
                AfterRefusal::Recheck if now < operation.deadline => self.begin_epoch(n, volume),
                AfterRefusal::Wait => {
                    // Wait for a change from the state that the request was based on: the cause of
                    // the refusal may have gone before the reply arrived.
                    let before = operation.based_on.take().unwrap_or(state);
                    let until = operation.deadline.min(now.after(RECHECK_INTERVAL));
                    let internal = !matches!(operation.purpose, Purpose::Client(_));
                    let fence = policy::fence::for_attach(&before, &refused, internal);
                    operation.stage = Stage::Waiting { before, until };
                    if let Some(fence) = fence {
                        self.propose(n, fence, COMMAND_TIMEOUT, After::Nothing);
                    }
                    if let Refused::AttachedInternally { node, .. } = refused {
                        self.request_yield(n, volume, node);
                    }
                    self.attachments_changed(n);
                }
                _ => {
                    operation.held = matches!(refused, Refused::AttachedTo { .. });
                    self.abort_attach(n, volume);
                }
            },
            _ => self.abort_attach(n, volume),
        }
    }

    /// Starts the engine, which seals and reconciles the replicas (`begin::serve`).
    fn serve(&mut self, n: usize, volume: VolumeId, epoch: Epoch, instance: EngineInstance) {
        let now = self.local(n);
        let here = self.nodes[n].id;
        let Some(state) = self.state(n) else { return };
        let resumed = self.operation(n, volume).is_some_and(|o| o.former.is_some());
        let Some(record) = state.volumes.get(&volume) else { return self.abort_attach(n, volume) };
        // Some attaches go without the log, as after an upgrade from 0.3.0.
        let unreplicated =
            self.nodes[n].unreplicated(volume).filter(|_| !epoch.0.is_multiple_of(4));
        let config = EngineConfig {
            timeouts: types::Timeouts::DEFAULT,
            cluster: self.cluster,
            volume,
            size: record.size,
            epoch,
            instance,
            process: self.nodes[n].identity(),
            snapshots_only: record.is_deleted(),
            resumed,
            unreplicated,
            isr_version: record.isr_version,
            members: members(&state, record, here),
        };
        let until = now.after(START_TIMEOUT);
        let isr_version = record.isr_version;
        if let Some(operation) = self.operation(n, volume) {
            operation.stage = Stage::Starting { until, isr_version };
        }
        if !self.start_engine(n, config) {
            self.abort_attach(n, volume);
        }
    }

    /// The engine sealed and reconciled, or failed.
    pub(crate) fn engine_started(
        &mut self,
        n: usize,
        volume: VolumeId,
        result: Result<Vec<InSync>, String>,
    ) {
        let Some(operation) = self.operation(n, volume) else { return };
        let Stage::Starting { isr_version, .. } = operation.stage else { return };
        match result {
            Ok(in_sync) => {
                operation.stage = Stage::Activating;
                let epoch = operation.epoch;
                let instance = operation.instance;
                let after =
                    After::Activate { volume, isr: in_sync.iter().map(|m| m.replica).collect() };
                let activate =
                    Command::Activate { volume, epoch, instance, isr: in_sync, isr_version };
                self.propose(n, activate, COMMAND_TIMEOUT, after);
            }
            Err(_) => self.abort_attach(n, volume),
        }
    }

    pub(crate) fn activated(
        &mut self,
        n: usize,
        volume: VolumeId,
        isr: Vec<ReplicaId>,
        outcome: Option<MetaOutcome>,
    ) {
        let size = self.state(n).and_then(|s| s.volumes.get(&volume).map(|v| v.size)).unwrap_or(0);
        let Some(control) = self.control(n) else { return };
        let Some(operation) = control.operations.get_mut(&volume) else { return };
        if !matches!(operation.stage, Stage::Activating) {
            return;
        }
        let Some(Ok(Done::Isr { isr_version, .. })) = outcome else {
            return self.abort_attach(n, volume);
        };
        let purpose = operation.purpose;
        let epoch = operation.epoch;
        match purpose {
            Purpose::Client(_) => drop(control.operations.remove(&volume)),
            Purpose::OfflineRebuild => operation.stage = Stage::Rebuilding { size, since: None },
            Purpose::Revert => operation.stage = Stage::Reverting,
        }
        if let Some(local) = control.locals.get_mut(&volume) {
            local.active = true;
        }
        let view = IsrView { version: isr_version, isr };
        self.note(|| format!("node {} epoch {epoch}: active, {view:?}", n + 1));
        self.nodes[n].reset_write_back_log(volume);
        self.engine_command(n, volume, EngineInput::Activated(view));
        match purpose {
            Purpose::Client(client) => {
                self.counters.count(Counter::Attachments, 1);
                self.notify_client(client, Outcome::Attached(epoch));
            }
            Purpose::OfflineRebuild => self.counters.count(Counter::OfflineRebuilds, 1),
            Purpose::Revert => self.begin_revert(n, volume, epoch),
        }
    }

    /// Aborts an attach: stops the engine and, if possible, releases the attachment in Raft.
    fn abort_attach(&mut self, n: usize, volume: VolumeId) {
        let Some(control) = self.control(n) else { return };
        let Some(operation) = control.operations.get_mut(&volume) else { return };
        operation.attach = false;
        operation.failed = true;
        operation.here = None;
        // Raft may still record the volume as attached to a previous engine of the device.
        let begun = operation.epoch != Epoch(0) || operation.former.is_some();
        if begun {
            self.tear_down(n, volume);
        } else {
            self.finish(n, volume);
        }
    }

    /// Releases the attachment in Raft (`end::release`).
    pub(super) fn release(&mut self, n: usize, volume: VolumeId) {
        let Some(operation) = self.operation(n, volume) else { return };
        operation.stage = Stage::Releasing;
        if operation.here.is_some() {
            self.release_record(n, volume);
        } else {
            // The attachment must be read from Raft's state, and the local state may be behind.
            self.catch_up(n, COMMAND_TIMEOUT, After::CaughtUp { volume });
        }
    }

    fn release_record(&mut self, n: usize, volume: VolumeId) {
        let here = self.nodes[n].id;
        let Some(state) = self.state(n) else { return };
        let Some(operation) = self.operation(n, volume) else { return };
        let held = state.volumes.get(&volume).and_then(|record| match record.attachment {
            Attachment::Attaching { node, instance } | Attachment::Attached { node, instance }
                if node == here =>
            {
                Some((record.epoch, instance, false))
            }
            _ => None,
        });
        let Some((epoch, instance, clean)) = operation.here.or(held) else {
            return self.finish(n, volume);
        };
        let clean = clean && !operation.failed;
        let detach = Command::Detach { volume, epoch, instance, clean };
        self.propose(n, detach, COMMAND_TIMEOUT, After::Release { volume });
    }

    pub(crate) fn released(&mut self, n: usize, volume: VolumeId, outcome: &Option<MetaOutcome>) {
        if outcome.is_none()
            && let Some(operation) = self.operation(n, volume)
        {
            // Without a reply, the next attach or a fence supersedes the epoch.
            operation.failed = true;
        }
        self.finish(n, volume);
    }

    fn finish(&mut self, n: usize, volume: VolumeId) {
        let Some(operation) = self.control(n).and_then(|c| c.operations.remove(&volume)) else {
            return;
        };
        let Purpose::Client(client) = operation.purpose else { return };
        let reported = match operation {
            Operation { held: true, .. } => Outcome::Held,
            Operation { failed: true, .. } => Outcome::Failed,
            _ => Outcome::Detached,
        };
        self.notify_client(client, reported);
    }

    /// The engine failed: every I/O gets an error.
    pub(crate) fn engine_failed(&mut self, n: usize, volume: VolumeId, epoch: Epoch, _: &str) {
        if let Some(local) = self.control(n).and_then(|control| control.locals.get_mut(&volume))
            && local.epoch == epoch
        {
            local.failed = true;
        }
    }

    pub(crate) fn attach_timers(&mut self, n: usize) {
        let now = self.local(n);
        let Some(control) = self.control(n) else { return };
        let overdue = |operation: &Operation| match operation.stage {
            Stage::Stopping { until }
            | Stage::Starting { until, .. }
            | Stage::Waiting { until, .. } => until <= now,
            _ => false,
        };
        let volumes: Vec<VolumeId> = control
            .operations
            .iter()
            .filter(|(_, operation)| overdue(operation))
            .map(|(volume, _)| *volume)
            .collect();
        for volume in volumes {
            let Some(operation) = self.operation(n, volume) else { continue };
            match operation.stage {
                Stage::Stopping { .. } => {
                    // The engine did not close in time.
                    self.engine_command(n, volume, EngineInput::Fenced);
                    self.engine_stopped(n, volume, false);
                }
                Stage::Waiting { .. } if now < operation.deadline => self.begin_epoch(n, volume),
                _ => self.abort_attach(n, volume),
            }
        }
    }

    /// Called for a newly applied state: retries waiting attaches and aborts superseded ones.
    pub(crate) fn attachments_changed(&mut self, n: usize) {
        let here = self.nodes[n].id;
        let Some(process) = &mut self.nodes[n].process else { return };
        let state = Arc::clone(process.meta.state());
        let mut again = Vec::new();
        let mut lost = Vec::new();
        for (volume, operation) in &process.control.operations {
            match &operation.stage {
                Stage::Waiting { before, .. }
                    if situation(before, *volume, here) != situation(&state, *volume, here) =>
                {
                    again.push(*volume);
                }
                Stage::Starting { .. }
                    if !is_ours(&state, *volume, operation.epoch, operation.instance) =>
                {
                    lost.push(*volume);
                }
                _ => {}
            }
        }
        for volume in again {
            self.begin_epoch(n, volume);
        }
        for volume in lost {
            self.abort_attach(n, volume);
        }
    }

    /// Starts attaching a volume without a device, unless another operation is in progress here.
    pub(super) fn begin_internally(&mut self, n: usize, volume: VolumeId, purpose: Purpose) {
        let deadline = self.local(n).after(INTERNAL_TIMEOUT);
        let instance = EngineInstance(Uuid::from_u128(self.rng.id()));
        let Some(control) = self.control(n) else { return };
        if control.operations.contains_key(&volume) {
            return;
        }
        let mut operation = Operation::new(purpose, true);
        (operation.deadline, operation.instance) = (deadline, instance);
        control.operations.insert(volume, operation);
        self.begin_epoch(n, volume);
    }

    /// Releases attachments that Raft records for this node, but that have no engine and will not
    /// be resumed.
    pub(super) fn release_dead(&mut self, n: usize) {
        let here = self.nodes[n].id;
        let Some(process) = &mut self.nodes[n].process else { return };
        let state = Arc::clone(process.meta.state());
        let control = &mut process.control;
        let mut dead = Vec::new();
        let begun = |v: &&metadata::Volume| {
            v.internal || matches!(v.attachment, Attachment::Attaching { .. })
        };
        for record in state.attached_to(here).filter(begun) {
            let volume = record.volume;
            let local = control.locals.get(&volume);
            let ours = local.is_some_and(|l| is_ours(&state, volume, l.epoch, l.instance));
            if !ours && !control.operations.contains_key(&volume) {
                control.operations.insert(volume, Operation::new(Purpose::OfflineRebuild, false));
                dead.push(volume);
            }
        }
        for volume in dead {
            self.release(n, volume);
        }
    }
}
