//! The volumes that are attached on this node: each one's engine, its links to the replicas, and
//! the control plane's pending requests.
//!
//! A block request passes through the meter, the throttle and encryption on its way to the engine.

mod crypt;
mod panicked;
mod share;
mod throttle;

use crate::command::{Answer, DataError, DataEvent, Diversion, EngineSpec, SnapshotJob};
use crate::context::{Context, SessionClient, Work};
use crate::link::Link;
use crate::meter::{IoStatistics, Meter};
use crate::net::{Connections, Purpose};
use crate::write_back_log::WriteBackLog;
use crypt::Crypt;
use encryption::DataKey;
use engine::{Barrier, CompareResult, Engine, Input, IsrChange, LinkId, Output, SnapshotTaken};
use frontend::BlockDevice;
use metadata::Limits;
use share::{Share, Shared};
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;
use throttle::Throttle;
use tokio::sync::mpsc::UnboundedSender;
use tracing::{info, warn};
use types::plant::{Bug, planted};
use types::{
    BlockOp, BlockResult, Epoch, InSync, Instant, IoError, IoId, ReplicaId, SnapshotId, VolumeId,
};
use wire::Hello;

/// Marks the block requests of the control plane. The ids of front-ends never have this bit.
const CONTROL_IO: u64 = 1 << 63;

fn control_io_id(ticket: u64) -> IoId {
    IoId(CONTROL_IO | ticket)
}

/// The ticket of a block request of the control plane, or `None` for a request of a front-end.
fn control_ticket(id: IoId) -> Option<u64> {
    (id.0 & CONTROL_IO != 0).then_some(id.0 ^ CONTROL_IO)
}

/// What a front-end needs to know about its volume.
#[derive(Clone, Copy, Debug)]
pub struct DeviceInfo {
    pub epoch: Epoch,
    /// In bytes.
    pub size: u64,
}

struct Diverted {
    diversion: Diversion,
    /// For the engine that will take the device over.
    write_back_log: Option<WriteBackLog>,
}

/// The engines of one thread.
pub struct Volumes {
    attached: BTreeMap<VolumeId, Volume>,
    diverted: BTreeMap<VolumeId, Diverted>,
    /// The time in which each volume is scrubbed once.
    scrub_interval: Duration,
    last_ticket: u64,
    shared: Shared,
}

impl Volumes {
    pub(crate) fn new(scrub_interval: Duration, budgets: flow::Budgets) -> Self {
        Self {
            attached: BTreeMap::new(),
            diverted: BTreeMap::new(),
            scrub_interval,
            last_ticket: 0,
            shared: Shared::new(budgets),
        }
    }

    pub(crate) fn get(&self, id: VolumeId) -> Result<&Volume, DataError> {
        self.attached.get(&id).ok_or(DataError::NotAttached(id))
    }

    #[must_use]
    pub fn engine(&self, id: VolumeId) -> Option<&Engine> {
        self.attached.get(&id).map(|volume| &volume.engine)
    }

    pub(crate) fn get_mut(&mut self, id: VolumeId) -> Option<&mut Volume> {
        self.attached.get_mut(&id)
    }

    /// # Errors
    /// [`DataError::NotAttached`] if the volume has neither an engine nor a diversion.
    pub fn device_info(&self, id: VolumeId) -> Result<DeviceInfo, DataError> {
        if let Some(Diverted { diversion, .. }) = self.diverted.get(&id) {
            return Ok(DeviceInfo { epoch: diversion.epoch, size: diversion.size });
        }
        self.get(id).map(|volume| DeviceInfo { epoch: volume.epoch, size: volume.size })
    }

    pub(crate) fn divert(&mut self, id: VolumeId, diversion: Diversion) {
        self.diverted.insert(id, Diverted { diversion, write_back_log: None });
    }

    /// Whether the control plane serves the volume's front-ends (R36).
    #[must_use]
    pub fn is_diverted(&self, id: VolumeId) -> bool {
        self.diverted.contains_key(&id)
    }

    pub(crate) fn end_diversion(&mut self, id: VolumeId) {
        if let Some(diverted) = self.diverted.remove(&id)
            && let Some(volume) = self.attached.get_mut(&id)
        {
            volume.write_back_log = diverted.write_back_log;
        }
    }

    /// Removes a volume whose engine has stopped. The caller must then call [`Volume::finish`].
    pub(crate) fn remove(&mut self, id: VolumeId) -> Option<Volume> {
        self.attached.remove(&id)
    }

    /// Creates the engine of a volume. `answer` receives the ISR once the engine has reconciled it.
    pub(crate) fn start(
        &mut self,
        cx: &mut Context,
        spec: EngineSpec,
        key: Option<&DataKey>,
        answer: Answer<Vec<InSync>>,
    ) {
        let id = spec.volume;
        if self.attached.contains_key(&id) {
            let _ = answer.send(Err(DataError::Attached(id)));
            return;
        }
        info!(volume = %id, epoch = %spec.epoch, "engine starts: sealing the in-sync replicas");
        let volume = Volume {
            id,
            epoch: spec.epoch,
            size: spec.size,
            crypt: key.map(Crypt::new),
            engine: Engine::new(spec.clone()).scrubbing(self.scrub_interval),
            spec,
            unanswered: HashSet::default(),
            panic: None,
            links: BTreeMap::new(),
            write_back_log: None,
            next_tick: None,
            throttle: Throttle::default(),
            share: Share::default(),
            meter: Meter::default(),
            pending: Pending { start: Some(answer), ..Pending::default() },
        };
        self.attached.insert(id, volume);
        cx.queue(Work::Engine(id, Input::Start));
    }

    pub(crate) fn stop(&mut self, cx: &mut Context, id: VolumeId, answer: Answer<bool>) {
        let Some(volume) = self.attached.get_mut(&id) else {
            let _ = answer.send(Err(DataError::NotAttached(id)));
            return;
        };
        volume.pending.stop = Some(answer);
        volume.lift_limits(cx);
        cx.queue(Work::Engine(id, Input::Stop));
    }

    /// Queues an input for the engine of a volume.
    pub(crate) fn notify(
        &self,
        cx: &mut Context,
        id: VolumeId,
        input: Input,
    ) -> Result<(), DataError> {
        self.get(id)?;
        cx.queue(Work::Engine(id, input));
        Ok(())
    }

    pub(crate) fn set_limits(&mut self, cx: &mut Context, id: VolumeId, limits: Limits) {
        if let Some(volume) = self.attached.get_mut(&id) {
            cx.queue(Work::Engine(
                id,
                Input::IoTimeout(limits.io_timeout.map(Duration::from_secs)),
            ));
            cx.queue(Work::Engine(id, Input::WriteBack(!limits.write_through)));
            volume.throttle.set(limits);
            volume.release_due(cx);
        }
    }

    pub(crate) fn log_write_back(
        &mut self,
        id: VolumeId,
        log: WriteBackLog,
    ) -> Result<(), DataError> {
        if let Some(diverted) = self.diverted.get_mut(&id) {
            diverted.write_back_log = Some(log);
            return Ok(());
        }
        let volume = self.attached.get_mut(&id).ok_or(DataError::NotAttached(id))?;
        volume.write_back_log = Some(log);
        Ok(())
    }

    /// Removes the rate limits of a volume, so that waiting requests complete soon.
    pub(crate) fn lift_limits(&mut self, cx: &mut Context, id: VolumeId) {
        if let Some(volume) = self.attached.get_mut(&id) {
            volume.lift_limits(cx);
        }
    }

    /// Expands a volume to `size` bytes.
    pub(crate) fn resize(
        &mut self,
        cx: &mut Context,
        id: VolumeId,
        size: u64,
    ) -> Result<(), DataError> {
        if let Some(Diverted { diversion, .. }) = self.diverted.get_mut(&id) {
            diversion.size = diversion.size.max(size);
            return Ok(());
        }
        if let Some(volume) = self.attached.get_mut(&id) {
            volume.size = volume.size.max(size);
        }
        self.notify(cx, id, Input::Resize(size))
    }

    pub(crate) fn compare(
        &mut self,
        cx: &mut Context,
        id: VolumeId,
        bytes: core::ops::Range<u64>,
        answer: Answer<CompareResult>,
    ) {
        let input = |ticket| Input::Compare { ticket, bytes };
        self.queue_with_ticket(cx, id, |pending| &mut pending.compares, answer, input);
    }

    pub(crate) fn snapshot(
        &mut self,
        cx: &mut Context,
        id: VolumeId,
        SnapshotJob { snapshot, barriers }: SnapshotJob,
        answer: Answer<SnapshotTaken>,
    ) {
        let grouped = barriers.is_some();
        let input = |ticket| Input::Snapshot { ticket, snapshot, grouped };
        self.queue_with_ticket(cx, id, |pending| &mut pending.snapshots, answer, input);
        if let Some(volume) = self.attached.get_mut(&id)
            && let Some(barriers) = barriers
        {
            volume.pending.barriers.insert(self.last_ticket, barriers);
        }
    }

    pub(crate) fn revert(
        &mut self,
        cx: &mut Context,
        id: VolumeId,
        snapshot: SnapshotId,
        answer: Answer<()>,
    ) {
        let input = |ticket| Input::Revert { ticket, snapshot };
        self.queue_with_ticket(cx, id, |pending| &mut pending.reverts, answer, input);
    }

    pub(crate) fn io(
        &mut self,
        cx: &mut Context,
        id: VolumeId,
        op: BlockOp,
        answer: Answer<BlockResult>,
    ) {
        let input = |ticket| Input::Io { id: control_io_id(ticket), op };
        self.queue_with_ticket(cx, id, |pending| &mut pending.ios, answer, input);
    }

    pub(crate) fn lost(
        &mut self,
        cx: &mut Context,
        id: VolumeId,
        offset: u64,
        action: engine::LostAction,
        answer: Answer<BlockResult>,
    ) {
        let input = |ticket| Input::Lost { id: control_io_id(ticket), offset, action };
        self.queue_with_ticket(cx, id, |pending| &mut pending.ios, answer, input);
    }

    /// Queues an engine input with a new ticket, and keeps `answer` under that ticket in the map
    /// that `answers` selects until the engine reports the result.
    fn queue_with_ticket<T>(
        &mut self,
        cx: &mut Context,
        id: VolumeId,
        answers: impl FnOnce(&mut Pending) -> &mut BTreeMap<u64, Answer<T>>,
        answer: Answer<T>,
        input: impl FnOnce(u64) -> Input,
    ) {
        let Some(volume) = self.attached.get_mut(&id) else {
            let _ = answer.send(Err(DataError::NotAttached(id)));
            return;
        };
        self.last_ticket += 1;
        answers(&mut volume.pending).insert(self.last_ticket, answer);
        cx.queue(Work::Engine(id, input(self.last_ticket)));
    }

    pub(crate) fn ids(&self) -> Vec<VolumeId> {
        self.attached.keys().copied().collect()
    }

    /// Gives an engine one input. The caller passes each output to [`Volume::perform`].
    pub(crate) fn step(
        &mut self,
        cx: &mut Context,
        id: VolumeId,
        mut input: Input,
        outputs: &mut Vec<Output>,
    ) {
        let Some(volume) = self.attached.get_mut(&id) else {
            if let Input::Io { id, .. } = input {
                cx.queue(Work::Frontend(id, Err(IoError::Io)));
            }
            return;
        };
        if let Input::Io { id, .. } | Input::Lost { id, .. } = &input {
            volume.unanswered.insert(*id);
        }
        #[cfg(test)]
        crate::planted::in_engine(&input);
        if let (Some(crypt), Input::Io { id, op }) = (&mut volume.crypt, &mut input) {
            crypt.submit(*id, op);
        }
        volume.engine.step(cx.now(), input, outputs);
        for output in outputs {
            volume.share.observe(&mut self.shared, cx, id, output);
        }
        volume.schedule_tick(cx);
    }

    /// Releases the throttled requests that are due, then queues the engine ticks that are due.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        for volume in self.attached.values_mut() {
            volume.release_due(cx);
        }
        for volume in self.attached.values_mut() {
            if volume.next_tick.take_if(|at| *at <= cx.now()).is_some() {
                cx.queue(Work::Engine(volume.id, Input::Tick));
            }
        }
    }

    /// When [`Self::tick`] has something to do. It visits every volume.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.attached.values().filter_map(Volume::deadline).min()
    }
}

/// Moves a tick forward to a multiple of an idle engine's tick interval, if there is one between `now`
/// and `due`. All idle volumes then share one wake-up, and send their pings together.
fn shared_tick(now: Instant, due: Instant) -> Instant {
    const INTERVAL_NANOS: u64 = 250_000_000;
    let shared = Instant(due.0 - due.0 % INTERVAL_NANOS);
    if shared > now { shared } else { due }
}

/// Requests of the control plane that wait for an output of the engine. The maps are by ticket.
#[derive(Default)]
struct Pending {
    start: Option<Answer<Vec<InSync>>>,
    stop: Option<Answer<bool>>,
    compares: BTreeMap<u64, Answer<CompareResult>>,
    snapshots: BTreeMap<u64, Answer<SnapshotTaken>>,
    barriers: BTreeMap<u64, UnboundedSender<Barrier>>,
    reverts: BTreeMap<u64, Answer<()>>,
    ios: BTreeMap<u64, Answer<BlockResult>>,
}

/// The engine has stopped, so the caller must remove the volume.
#[must_use]
pub(crate) struct Stopped {
    /// Whether every replica in the ISR was closed cleanly.
    pub(crate) clean: bool,
}

pub(crate) struct Volume {
    id: VolumeId,
    epoch: Epoch,
    /// In bytes.
    size: u64,
    engine: Engine,
    spec: EngineSpec,
    /// The block requests that the engine has been given and has not completed.
    unanswered: HashSet<IoId, foldhash::fast::FixedState>,
    /// Why the engine was replaced with a failed one.
    panic: Option<String>,
    crypt: Option<Crypt>,
    links: BTreeMap<LinkId, Link>,
    write_back_log: Option<WriteBackLog>,
    next_tick: Option<Instant>,
    throttle: Throttle,
    share: Share,
    meter: Meter,
    pending: Pending,
}

impl Volume {
    pub(crate) fn status(&self) -> engine::Status {
        let status = self.engine.status();
        engine::Status { failed: self.panic.clone().or(status.failed), ..status }
    }

    pub(crate) fn statistics(&self, now: Instant) -> (VolumeId, engine::Status, IoStatistics) {
        (self.id, self.status(), self.meter.read(now))
    }

    /// When the next tick or the next throttled request is due.
    fn deadline(&self) -> Option<Instant> {
        [self.next_tick, self.throttle.due()].into_iter().flatten().min()
    }

    fn schedule_tick(&mut self, cx: &mut Context) {
        // An earlier tick stays scheduled, or steady traffic would postpone ticks indefinitely.
        let requested = self.engine.next_timer().map(|due| shared_tick(cx.now(), due));
        self.next_tick = match (self.next_tick, requested) {
            (Some(earlier), Some(requested)) => Some(earlier.min(requested)),
            (_, requested) => requested,
        };
        cx.alarm().set(self.next_tick);
    }

    /// Passes the throttled requests that are due to the engine.
    fn release_due(&mut self, cx: &mut Context) {
        while let Some((id, op)) = self.throttle.next(cx.now()) {
            cx.queue(Work::Engine(self.id, Input::Io { id, op }));
        }
    }

    fn lift_limits(&mut self, cx: &mut Context) {
        for (id, op) in self.throttle.lift() {
            cx.queue(Work::Engine(self.id, Input::Io { id, op }));
        }
    }

    /// Carries out one output of the engine.
    pub(crate) fn perform(
        &mut self,
        cx: &mut Context,
        net: &mut Connections,
        output: Output,
    ) -> Option<Stopped> {
        let volume = self.id;
        let epoch = self.epoch;
        match output {
            Output::Complete { id, result } => self.complete(cx, id, result),
            Output::Unreplicated { slot, bytes } => {
                if let Some(log) = &self.write_back_log
                    && !planted(Bug::SkipWriteBackLog)
                {
                    log.set(slot, &bytes);
                }
            }
            Output::Connect { link, address, hello } => self.connect(cx, net, link, address, hello),
            Output::Send { link, seq, request, background } => {
                if let Some(link) = self.links.get(&link) {
                    link.send(cx, net, seq, request, background);
                }
            }
            Output::Disconnect { link } => {
                if let Some(link) = self.links.remove(&link) {
                    link.close(cx, net);
                }
            }
            Output::Activate { isr } => {
                info!(%volume, %epoch, ?isr, "sealed and reconciled");
                respond(self.pending.start.take(), Ok(isr));
            }
            Output::Propose { ticket, version: isr_version, change } => cx.report(match change {
                IsrChange::Shrink(remove) => {
                    self.log_removal(&remove);
                    DataEvent::ShrinkIsr { volume, epoch, isr_version, remove, ticket }
                }
                IsrChange::Grow { add, met_damage } => {
                    DataEvent::GrowIsr { volume, epoch, isr_version, add, met_damage, ticket }
                }
            }),
            Output::Resynced { replica, progress } => {
                let total = progress.total;
                let copied = progress.copied;
                info!(%volume, %epoch, %replica, total, copied, "resync finished");
                cx.report(DataEvent::ResyncDone { volume, replica, total, copied });
            }
            Output::ReplicaFailed { replica, reason, rolled_back } => {
                warn!(%volume, %epoch, %replica, reason, "a replica failed");
                cx.report(DataEvent::ReplicaFailed { replica, reason, rolled_back });
            }
            Output::Repaired { replica, blocks } => {
                warn!(%volume, %epoch, %replica, blocks, "repaired corrupt or unreadable blocks");
                cx.report(DataEvent::Repaired { volume, replica, blocks });
            }
            Output::Checked { region, lost } => {
                cx.report(DataEvent::Checked { volume, region, lost })
            }
            Output::SourceDamaged { region } => {
                cx.report(DataEvent::SourceDamaged { volume, region })
            }
            Output::ReplicasDiffer { blocks } => {
                warn!(%volume, %epoch, blocks, "in-sync replicas differ");
                cx.report(DataEvent::ReplicasDiffer { volume, blocks });
            }
            Output::ComparisonFailed { ticket, node } => {
                warn!(%volume, %epoch, %node, "a scrub has failed, because it lost a replica");
                respond(
                    self.pending.compares.remove(&ticket),
                    Err(DataError::ComparisonFailed(node)),
                );
            }
            Output::Compared { ticket, result } => {
                respond(self.pending.compares.remove(&ticket), result.ok_or(DataError::Comparison));
            }
            Output::Snapshot { ticket, result } => {
                if let Ok(taken) = &result {
                    let pause = taken.pause.as_secs_f64();
                    info!(%volume, %epoch, pause, "snapshot taken; writes were paused meanwhile");
                }
                self.pending.barriers.remove(&ticket);
                let answer = self.pending.snapshots.remove(&ticket);
                respond(answer, result.map_err(DataError::Snapshot));
            }
            Output::AtBarrier { ticket, barrier } => {
                if let Some(to) = self.pending.barriers.get(&ticket) {
                    let _ = to.send(barrier);
                }
            }
            Output::Reverted { ticket, result } => {
                let answer = self.pending.reverts.remove(&ticket);
                respond(answer, result.map_err(DataError::Revert));
            }
            Output::SpaceWait { waiting } => {
                cx.report(DataEvent::SpaceWait { volume, epoch, waiting });
            }
            Output::Paused => cx.report(DataEvent::Paused { volume, epoch }),
            Output::Failed { reason } => {
                warn!(%volume, %epoch, reason, "engine failed: every I/O gets an error");
                respond(self.pending.start.take(), Err(DataError::Engine(reason.clone())));
                self.lift_limits(cx);
                cx.report(DataEvent::EngineFailed { volume, epoch, reason });
            }
            Output::Stopped { clean } => return Some(Stopped { clean }),
        }
        None
    }

    /// Returns the result of a block request to the control plane or to its front-end.
    #[inline]
    fn complete(&mut self, cx: &mut Context, id: IoId, mut result: BlockResult) {
        if let Some(crypt) = &mut self.crypt {
            crypt.complete(id, &mut result);
        }
        self.unanswered.remove(&id);
        // The control plane's requests have passed neither the meter nor the throttle.
        if let Some(ticket) = control_ticket(id) {
            return respond(self.pending.ios.remove(&ticket), Ok(result));
        }
        self.meter.end(cx.now(), id.0, result.is_ok());
        if let Some((id, op)) = self.throttle.completed() {
            cx.queue(Work::Engine(self.id, Input::Io { id, op }));
        }
        cx.queue(Work::Frontend(id, result));
    }

    fn log_removal(&self, replicas: &[ReplicaId]) {
        let members = self.engine.status().members;
        for member in members.iter().filter(|member| replicas.contains(&member.replica)) {
            warn!(
                volume = %self.id,
                epoch = %self.epoch,
                replica = %member.replica,
                node = %member.node,
                why = member.disconnect_reason,
                "removing a replica from the in-sync set"
            );
        }
    }

    /// Opens a link to the node at `address`, or to a pool of this node if that is `None`.
    fn connect(
        &mut self,
        cx: &mut Context,
        net: &mut Connections,
        link: LinkId,
        address: Option<SocketAddr>,
        hello: Hello,
    ) {
        let volume = self.id;
        let Some(address) = address.or_else(|| cx.sibling(&hello)) else {
            let session = cx.open_session(SessionClient::Engine { volume, link }, hello);
            cx.queue(Work::Engine(volume, Input::Connected { link }));
            self.links.insert(link, Link::Local(session));
            return;
        };
        match net.connect(cx, address, hello, Purpose::Engine { volume, link }) {
            Some(owner) => drop(self.links.insert(link, Link::Remote(owner))),
            None => cx.queue(Work::Engine(volume, Input::Disconnected { link })),
        }
    }

    /// Answers the stop request and fails the block requests that never reached the engine.
    pub(crate) fn finish(self, cx: &mut Context, Stopped { clean }: Stopped) {
        info!(volume = %self.id, epoch = %self.epoch, clean, "engine stopped");
        respond(self.pending.stop, Ok(clean));
        for id in self.throttle.into_waiting() {
            cx.queue(Work::Frontend(id, Err(IoError::Io)));
        }
    }
}

fn respond<T>(answer: Option<Answer<T>>, result: Result<T, DataError>) {
    if let Some(answer) = answer {
        let _ = answer.send(result);
    }
}

/// A volume as its front-ends see it: requests go through the throttle into the work queue.
pub(crate) struct Device<'a> {
    id: VolumeId,
    now: Instant,
    /// `None` once the engine has stopped. [`Volumes::step`] then fails the requests.
    volume: Option<&'a mut Volume>,
    diversion: Option<&'a Diversion>,
    shared: &'a mut Shared,
    work: &'a mut VecDeque<Work>,
}

impl<'a> Device<'a> {
    pub(crate) fn new(
        volumes: &'a mut Volumes,
        id: VolumeId,
        now: Instant,
        work: &'a mut VecDeque<Work>,
    ) -> Self {
        let volume = volumes.attached.get_mut(&id);
        let diversion = volumes.diverted.get(&id).map(|diverted| &diverted.diversion);
        Self { id, now, volume, diversion, shared: &mut volumes.shared, work }
    }

    /// When the next throttled request is due.
    pub(crate) fn throttle_deadline(&self) -> Option<Instant> {
        self.volume.as_ref()?.throttle.due()
    }
}

impl BlockDevice for Device<'_> {
    fn size(&self) -> u64 {
        if let Some(diversion) = self.diversion {
            return diversion.size;
        }
        self.volume.as_ref().map_or(0, |volume| volume.size)
    }

    fn has_capacity(&self) -> bool {
        self.volume.as_ref().is_none_or(|volume| volume.share.has_capacity(self.shared))
    }

    fn submit(&mut self, id: IoId, op: BlockOp) {
        if let Some(diversion) = self.diversion {
            // This fails only while the daemon exits. The kernel then resends the request to the next one.
            let _ = diversion.requests.send((id, op));
            return;
        }
        let admitted = match &mut self.volume {
            Some(volume) => {
                volume.meter.begin(self.now, id.0, (&op).into());
                volume.share.submitted(self.shared, id, &op);
                volume.throttle.offer(self.now, id, op)
            }
            None => Some((id, op)),
        };
        if let Some((id, op)) = admitted {
            self.work.push_back(Work::Engine(self.id, Input::Io { id, op }));
        }
    }
}
