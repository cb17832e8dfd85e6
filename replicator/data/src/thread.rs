//! The event loop of the data thread. It routes commands, completions, queued work and timers to
//! the parts, which own all state.
//!
//! One iteration takes the control plane's commands, runs the state machines until the work queue
//! is empty, fires due timers, sends queued frames, lets the store write its journal, and then waits
//! for the ring. The drawback of a single thread is that a slow step delays every volume of the
//! pool, so no step may block.

mod part;
#[cfg(test)]
mod tests;

use crate::command::{Command, DataEvent, Victim};
use crate::context::{Context, SessionClient, Work};
use crate::directory::Directory;
use crate::frontends::Frontends;
use crate::linger::{self, Linger};
use crate::local_store::{LocalStore, SessionOutput};
use crate::meter::Statistics;
use crate::net::{self, Access, Connections, SealOutcome};
use crate::owner::Owner;
use crate::pool::{DataConfig, PoolError};
use crate::sealers::Sealers;
use crate::volumes::{Stopped, Volume, Volumes};
use flow::{Budgets, Class, PoolScheduler, Submission};
use hostio::watchdog::{OnHang, Pulse};
use hostio::{Completion, Ring, Waker};
use part::Part;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError};
use std::time::Duration;
use store::SessionId;
use tokio::sync::mpsc::UnboundedSender;
use tracing::{error, warn};
use types::{Instant, Panic, PoolId, VolumeId, catch_panic};
use wire::Reply;

const RING_ENTRIES: u32 = 1024;
/// An idle thread wakes up this often to show the watchdog that it is alive.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A free buffer goes back to the kernel after one or two of these intervals.
const BUFFER_RELEASE_INTERVAL: Duration = Duration::from_secs(5);

struct Thread {
    /// Declared first, so that the ring is dropped before `store` releases the pool's lock (R12).
    cx: Context,
    store: LocalStore,
    scheduler: PoolScheduler,
    net: Connections,
    volumes: Volumes,
    frontends: Frontends,
    sealers: Sealers,
    linger: Linger,
    buffers_released: Instant,
    // These buffers are reused, so that steady I/O does not allocate.
    store_outputs: Vec<store::Output>,
    engine_outputs: Vec<engine::Output>,
    net_events: Vec<net::Event>,
    commands: Receiver<Command>,
    pulse: Pulse,
}

/// The body of the data thread. It reports the result of its start-up to `ready`.
pub(crate) fn main(
    config: DataConfig,
    listener: TcpListener,
    directory: Directory,
    commands: Receiver<Command>,
    events: UnboundedSender<DataEvent>,
    ready: &SyncSender<Result<Waker, PoolError>>,
) {
    match Thread::new(config, listener, directory, commands, events) {
        Ok(mut thread) => {
            if ready.send(Ok(thread.cx.ring().waker())).is_ok()
                && let Err(panic) = catch_panic(|| thread.run())
            {
                thread.cx.report(DataEvent::Panicked(panic.clone()));
                // The thread's owner learns from the join that it did not exit cleanly.
                std::panic::resume_unwind(Box::new(panic));
            }
        }
        Err(error) => {
            let _ = ready.send(Err(error));
        }
    }
}

impl Thread {
    fn new(
        config: DataConfig,
        listener: TcpListener,
        directory: Directory,
        commands: Receiver<Command>,
        events: UnboundedSender<DataEvent>,
    ) -> Result<Self, PoolError> {
        if let Some(cpu) = config.cpu
            && let Err(error) = hostio::process::pin_to_cpu(cpu)
        {
            warn!(cpu, %error, "cannot pin the data thread to a CPU");
        }
        types::set_buffer_budget(config.buffers as usize);
        let budgets = Budgets::of(config.buffers);
        let ring = Ring::new(RING_ENTRIES).map_err(PoolError::setup("io_uring"))?;
        let address = listener.local_addr().map_err(PoolError::setup("data listener"))?;
        let listener = hostio::net::into_ring(OwnedFd::from(listener))
            .map_err(PoolError::setup("data listener"))?;
        let cx = Context::new(ring, events, address, directory);
        let access = Access::new(config.credentials, config.grants);
        let net = Connections::new(config.node, listener, access, budgets.peers);
        Ok(Self {
            cx,
            store: LocalStore::default(),
            scheduler: PoolScheduler::default(),
            net,
            volumes: Volumes::new(config.scrub, budgets),
            frontends: Frontends::new(),
            sealers: Sealers::default(),
            linger: Linger::default(),
            buffers_released: Instant(0),
            store_outputs: Vec::new(),
            engine_outputs: Vec::new(),
            net_events: Vec::new(),
            commands,
            pulse: config.watchdog.watch("data", OnHang::Exit),
        })
    }

    fn run(&mut self) {
        let mut completions: Vec<Completion> = Vec::new();
        self.pulse.here();
        while self.take_commands() {
            self.disconnect_removed_nodes();
            // Inputs go before timers, so that no timeout fires for a reply that has arrived.
            self.process_work();
            self.fire_timers();
            self.process_work();
            self.flush();
            // Flushing may have closed a connection, and so have queued work.
            if self.cx.has_work() {
                continue;
            }
            self.run_as(Part::Store, |thread| {
                thread.store.persist(&mut thread.store_outputs);
                thread.route_store_outputs();
            });
            let waited = self.wait(&mut completions);
            self.pulse.beat();
            if let Err(error) = waited {
                // Without its ring the thread can neither serve nor fail I/O. The process aborts,
                // and other nodes take over.
                error!(%error, "io_uring failed");
                std::process::abort();
            }
            self.cx.update_clock();
            for completion in completions.drain(..) {
                self.route_completion(completion);
            }
            // FUSE requests are read from the kernel while completions are routed. A read must not
            // be checked against the lease at a time before the read arrived (R8).
            self.cx.update_clock();
        }
    }

    /// Waits for completions, a command or the next deadline. It may return early with nothing.
    fn wait(&mut self, completions: &mut Vec<Completion>) -> std::io::Result<()> {
        if self.linger.begins(self.store.is_busy()) {
            // The thread must not sleep after spinning, which may consume a command's wake-up.
            self.cx.ring().spin(linger::SPIN_TIME, completions)?;
            self.linger.ended(!completions.is_empty());
            return Ok(());
        }
        let alarm = self.cx.alarm().deadline();
        debug_assert!(self.alarm_deadline().is_none_or(|at| alarm.is_some_and(|by| by <= at)));
        let deadlines = [
            self.store.deadline(),
            self.scheduler.deadline(self.cx.now()),
            self.net.flow_deadline(),
            self.net.accept_deadline(),
            self.sealers.deadline(),
            alarm,
        ];
        let timeout = match deadlines.into_iter().flatten().min() {
            Some(at) => at.since(self.cx.now()).min(HEARTBEAT_INTERVAL),
            None => HEARTBEAT_INTERVAL,
        };
        self.cx.ring().wait(Some(timeout), completions)
    }

    fn route_completion(&mut self, completion: Completion) {
        let cx = &mut self.cx;
        match Owner::from(completion.token.owner) {
            Owner::Pool => self.store.completed(cx, completion),
            Owner::Listener => self.net.accept_completed(cx, completion),
            Owner::Connection(owner) => self.run_as(Part::Connection(owner), |thread| {
                thread.connection_completed(owner, completion);
            }),
            Owner::Frontend(_) => self.run_as(Part::Frontend(completion.token.owner), |thread| {
                let Self { cx, frontends, volumes, linger, .. } = thread;
                frontends.completed(cx, volumes, linger, completion);
            }),
        }
    }

    // ---- the work queue ----------------------------------------------------------------------

    fn process_work(&mut self) {
        let mut new_requests = false;
        while let Some(work) = self.next_work() {
            match work {
                Work::Request(submission) => self.scheduler.push(submission),
                Work::Store(input) => {
                    // Send to the remote replicas first: they are further away and can work while
                    // the local one does (docs/decisions/tuning.md).
                    if std::mem::take(&mut new_requests) {
                        self.flush();
                    }
                    if let store::Input::Disconnected { session } = input {
                        self.scheduler.remove(session.0);
                    }
                    self.run_as(Part::stepped_by(&input), |thread| thread.step_store(input));
                }
                Work::Engine(volume, input) => {
                    new_requests |= matches!(input, engine::Input::Io { .. });
                    self.run_as(Part::Engine(volume), |thread| thread.step_engine(volume, input));
                }
                Work::Frontend(id, result) => {
                    self.run_as(Part::Frontend(frontend::owner_of(id)), |thread| {
                        thread.frontends.respond(&mut thread.cx, id, result);
                    });
                }
            }
        }
    }

    /// A request whose turn has come goes first, so that it precedes the end of its session.
    fn next_work(&mut self) -> Option<Work> {
        let Some(Submission { link, seq, request, .. }) = self.scheduler.pop(self.cx.now()) else {
            return self.cx.next_work();
        };
        Some(Work::Store(store::Input::Request { session: SessionId(link), seq, request }))
    }

    fn step_store(&mut self, input: store::Input) {
        #[cfg(test)]
        crate::planted::in_store(&input);
        self.store.step(self.cx.now(), input, &mut self.store_outputs);
        self.route_store_outputs();
    }

    /// Drops the store and ends its sessions. Returns the id of the pool if it was open.
    fn close_pool(&mut self) -> Option<PoolId> {
        let pool = self.store.close();
        for session in self.cx.sessions() {
            self.session_closed(session);
        }
        pool
    }

    fn route_store_outputs(&mut self) {
        let mut outputs = std::mem::take(&mut self.store_outputs);
        for output in outputs.drain(..) {
            match self.store.perform(&mut self.cx, output) {
                Some(SessionOutput::Reply { session, seq, reply }) => {
                    self.route_reply(session, seq, reply);
                }
                Some(SessionOutput::Closed(session)) => self.session_closed(session),
                None => {}
            }
        }
        self.store_outputs = outputs;
    }

    fn route_reply(&mut self, session: SessionId, seq: u64, reply: Reply) {
        let answered = self.scheduler.answered(self.cx.now(), session.0, seq);
        self.cx.note_answer(answered.as_ref());
        match self.cx.session_client(session) {
            Some(SessionClient::Remote(owner)) => {
                let class = answered.map_or(Class::Immediate, |answered| answered.class);
                self.net.reply(&self.cx, owner, seq, reply, class);
            }
            Some(SessionClient::Engine { volume, link }) => {
                self.cx.queue(Work::Engine(volume, engine::Input::Reply { link, seq, reply }));
            }
            Some(SessionClient::Sealer(sealer)) => {
                self.finish_seal(SealOutcome { sealer, reply: Some(reply) });
            }
            None => {}
        }
    }

    /// Notifies the client of a session that the store has closed.
    fn session_closed(&mut self, session: SessionId) {
        self.scheduler.remove(session.0);
        match self.cx.forget_session(session) {
            Some(SessionClient::Remote(owner)) => self.net.drain(&mut self.cx, owner),
            Some(SessionClient::Engine { volume, link }) => {
                self.cx.queue(Work::Engine(volume, engine::Input::Disconnected { link }));
            }
            Some(SessionClient::Sealer(_)) | None => {}
        }
    }

    fn step_engine(&mut self, id: VolumeId, input: engine::Input) {
        let mut outputs = std::mem::take(&mut self.engine_outputs);
        self.volumes.step(&mut self.cx, id, input, &mut outputs);
        self.route_engine_outputs(id, &mut outputs);
        self.engine_outputs = outputs;
    }

    fn route_engine_outputs(&mut self, id: VolumeId, outputs: &mut Vec<engine::Output>) {
        for output in outputs.drain(..) {
            if let Some(volume) = self.volumes.get_mut(id)
                && let Some(stopped) = volume.perform(&mut self.cx, &mut self.net, output)
            {
                self.engine_stopped(id, stopped);
            }
        }
    }

    fn engine_stopped(&mut self, id: VolumeId, stopped: Stopped) {
        self.net.drain_volume(&mut self.cx, id);
        let Some(volume) = self.volumes.remove(id) else { return };
        if !self.volumes.is_diverted(id) {
            self.frontends.engine_stopped(&mut self.cx, id);
        }
        volume.finish(&mut self.cx, stopped);
    }

    // ---- connections -------------------------------------------------------------------------

    fn connection_completed(&mut self, owner: u32, completion: Completion) {
        let mut events = std::mem::take(&mut self.net_events);
        self.net.completed(&mut self.cx, completion, &mut events);
        for event in events.drain(..) {
            if let Some(outcome) = self.net.handle(&mut self.cx, owner, event) {
                self.finish_seal(outcome);
            }
        }
        self.net_events = events;
        self.resume_connection(owner);
    }

    fn flush(&mut self) {
        while let Some(owner) = self.net.flush_next(&mut self.cx) {
            // A reply may allow the connection to read more requests. After a failed send, no
            // completion may follow that would trigger the clean-up.
            self.resume_connection(owner);
        }
    }

    /// Breaks the connections with removed nodes. Engines reconnect as after any other break.
    fn disconnect_removed_nodes(&mut self) {
        for owner in self.net.revoked() {
            self.net.abort(&mut self.cx, owner);
            self.resume_connection(owner);
        }
    }

    fn resume_connection(&mut self, owner: u32) {
        if let Some(outcome) = self.net.resume(&mut self.cx, owner) {
            self.finish_seal(outcome);
        }
    }

    fn finish_seal(&mut self, SealOutcome { sealer, reply }: SealOutcome) {
        self.sealers.finish(&mut self.cx, &mut self.net, sealer, reply);
    }

    // ---- timers ------------------------------------------------------------------------------

    fn fire_timers(&mut self) {
        let now = self.cx.now();
        let cx = &mut self.cx;
        self.store.tick(cx);
        if now.since(self.buffers_released) >= BUFFER_RELEASE_INTERVAL {
            self.buffers_released = now;
            types::release_idle_buffers();
        }
        self.net.retry_accept(cx);
        self.sealers.tick(cx, &mut self.net);
        if cx.alarm().take(now) {
            self.volumes.tick(cx);
            self.frontends.tick(cx);
            self.net.tick(cx);
            let next = self.alarm_deadline();
            self.cx.alarm().set(next);
        }
    }

    /// The earliest of the deadlines that the alarm covers.
    fn alarm_deadline(&self) -> Option<Instant> {
        let deadlines = [self.volumes.deadline(), self.frontends.deadline(), self.net.deadline()];
        deadlines.into_iter().flatten().min()
    }

    // ---- panics ------------------------------------------------------------------------------

    /// Runs `work`, and fails `part` if it panics.
    #[inline]
    fn run_as(&mut self, part: Part, work: impl FnOnce(&mut Self)) {
        if let Err(panic) = catch_panic(|| work(self)) {
            self.fail(part, &panic);
        }
    }

    #[cold]
    fn fail(&mut self, part: Part, panic: &Panic) {
        error!(?part, %panic, "caught a panic on a data thread");
        let victim = match part {
            Part::Store => self.fail_store(),
            Part::Session(session) => {
                if let Some(attachment) = self.cx.session_attachment(session) {
                    self.store.blame(attachment);
                }
                self.fail_store()
            }
            Part::Engine(volume) => Some(self.fail_engine(volume, panic)),
            Part::Frontend(owner) => {
                // Its requests may never be answered, so the volume must not look healthy.
                let volume = self.frontends.discard(&mut self.cx, owner);
                volume.map(|volume| self.fail_engine(volume, panic))
            }
            Part::Connection(owner) => {
                self.net.abort(&mut self.cx, owner);
                self.resume_connection(owner);
                Some(Victim::Connection)
            }
        };
        if let Some(victim) = victim {
            self.cx.report(DataEvent::PanicContained { victim, panic: panic.clone() });
        }
    }

    fn fail_store(&mut self) -> Option<Victim> {
        self.store_outputs.clear();
        self.close_pool().map(Victim::Pool)
    }

    fn fail_engine(&mut self, volume: VolumeId, panic: &Panic) -> Victim {
        let mut outputs = Vec::new();
        self.volumes.replace_panicked(&mut self.cx, volume, &panic.to_string(), &mut outputs);
        self.route_engine_outputs(volume, &mut outputs);
        Victim::Volume(volume)
    }

    // ---- commands ----------------------------------------------------------------------------

    /// Routes all waiting commands. Returns false if the thread must exit.
    fn take_commands(&mut self) -> bool {
        loop {
            match self.commands.try_recv() {
                Ok(Command::Shutdown) | Err(TryRecvError::Disconnected) => return false,
                Ok(command) => match Part::called_by(&command) {
                    Some(part) => self.run_as(part, |thread| thread.route_command(command)),
                    None => self.route_command(command),
                },
                Err(TryRecvError::Empty) => return true,
            }
        }
    }

    fn statistics(&mut self) -> Statistics {
        let now = self.cx.now();
        let mut volumes = Vec::new();
        for id in self.volumes.ids() {
            self.run_as(Part::Engine(id), |thread| {
                volumes.extend(thread.volumes.get(id).map(|volume| volume.statistics(now)));
            });
        }
        let closed = store::PoolStats { failed: true, ..Default::default() };
        Statistics {
            pool: self.store.open().map_or(closed, store::Store::stats),
            disk: self.store.disk_statistics(now),
            checksum_errors: self.store.checksum_errors(),
            volumes,
            connections: self.net.statistics(),
        }
    }

    /// Sending an answer fails only if the caller has stopped waiting, so that result is ignored.
    fn route_command(&mut self, command: Command) {
        let Self { cx, store, net, volumes, frontends, sealers, .. } = self;
        cx.alarm().trigger();
        match command {
            Command::Admin { admin, answer } => store.admin(cx, admin, answer),
            Command::ServePool { pool } => {
                store.serve(cx, pool);
                net.listen(cx);
            }
            Command::Listen => net.listen(cx),
            Command::ClosePool { answer } => {
                self.close_pool();
                let _ = answer.send(Ok(()));
            }
            Command::Suspects { answer } => {
                let _ = answer.send(store.open().map(store::Store::suspects));
            }
            Command::Unverified { answer } => {
                let _ = answer.send(store.open().map(store::Store::unverified));
            }
            Command::Replicas { answer } => {
                let _ = answer.send(store.open().map(store::Store::replicas));
            }
            Command::ReplicasAmong { ids, answer } => {
                let _ = answer.send(store.open().map(|store| store.replicas_among(&ids)));
            }
            Command::Catalog { answer } => {
                let _ = answer.send(store.open().map(|store| store.catalog().to_vec()));
            }
            Command::Pool { answer } => {
                let _ = answer.send(store.open().map(store::Store::stats));
            }
            Command::Statistics { answer } => {
                let _ = answer.send(Ok(self.statistics()));
            }
            Command::Seal { hello, address, answer } => {
                sealers.start(cx, net, hello, address, answer);
            }
            Command::StartEngine { spec, key, answer } => {
                volumes.start(cx, *spec, key.as_ref(), answer);
            }
            Command::Activate { volume, view, answer } => {
                let _ = answer.send(volumes.notify(cx, volume, engine::Input::Activated(view)));
            }
            Command::SetMembers { volume, members } => {
                let _ = volumes.notify(cx, volume, engine::Input::Members(members));
            }
            Command::SetLimits { volume, limits } => volumes.set_limits(cx, volume, limits),
            Command::Resize { volume, size, answer } => {
                frontends.resize(volume, size);
                let _ = answer.send(volumes.resize(cx, volume, size));
            }
            Command::StopEngine { volume, answer } => volumes.stop(cx, volume, answer),
            Command::FailEngine { volume } => {
                volumes.lift_limits(cx, volume);
                let _ = volumes.notify(cx, volume, engine::Input::Fenced);
            }
            Command::AttachFuse { volume, fd, name, answer } => {
                let _ = answer.send(frontends.attach_fuse(cx, volumes, volume, fd, &name));
            }
            Command::AttachNbd { volume, listener, answer } => {
                let _ = answer.send(frontends.attach_nbd_listener(cx, volumes, volume, listener));
            }
            Command::AttachKernelNbd { volume, socket, answer } => {
                let _ = answer.send(frontends.attach_kernel_nbd(cx, volumes, volume, socket));
            }
            Command::AttachUblk { volume, queue, answer } => {
                let _ = answer.send(frontends.attach_ublk(cx, volumes, volume, queue));
            }
            Command::ExpectEnd { volume, answer } => {
                frontends.expect_end(volume);
                let _ = answer.send(Ok(()));
            }
            Command::LogWriteBack { volume, log, answer } => {
                let _ = answer.send(volumes.log_write_back(volume, log));
            }
            Command::DetachFrontends { volume, answer } => {
                frontends.detach(cx, volumes, volume, answer);
            }
            Command::Status { volume, answer } => {
                let _ = answer.send(volumes.get(volume).map(Volume::status));
            }
            Command::Compare { volume, bytes, answer } => {
                volumes.compare(cx, volume, bytes, answer)
            }
            Command::Lost { volume, offset, action, answer } => {
                volumes.lost(cx, volume, offset, action, answer)
            }
            Command::Snapshot { volume, job, answer } => volumes.snapshot(cx, volume, job, answer),
            Command::Notify { volume, input, answer } => {
                let _ = answer.send(volumes.notify(cx, volume, input));
            }
            Command::Revert { volume, snapshot, answer } => {
                volumes.revert(cx, volume, snapshot, answer);
            }
            Command::Io { volume, op, answer } => volumes.io(cx, volume, op, answer),
            Command::Divert { volume, diversion } => volumes.divert(volume, diversion),
            Command::CompleteDiverted { id, result, .. } => cx.queue(Work::Frontend(id, result)),
            Command::EndDiversion { volume } => {
                volumes.end_diversion(volume);
                match volumes.device_info(volume) {
                    Ok(info) => frontends.set_epoch(volume, info.epoch),
                    Err(_) => frontends.engine_stopped(cx, volume),
                }
            }
            Command::DeviceSize { volume, answer } => {
                let _ = answer.send(volumes.device_info(volume).map(|info| info.size));
            }
            Command::IsrChanged { volume, ticket, result } => {
                let input = engine::Input::IsrAnswer { ticket, answer: result };
                let _ = volumes.notify(cx, volume, input);
            }
            Command::ApplyVerdict { connection, hello, verdict } => {
                net.apply_verdict(cx, connection, hello, verdict);
            }
            Command::Shutdown => {}
        }
    }
}
