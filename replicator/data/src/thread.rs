//! One turn of the data thread. It routes completions, commands, queued work and timers to the parts,
//! which own all state.
//!
//! The daemon and the simulator run the same turns, and differ only in their ring and in how they wait
//! between two turns (`thread/uring.rs`). The drawback of a single thread is that a slow step delays
//! every volume of the pool, so no step may block.

mod commands;
mod part;
#[cfg(test)]
mod tests;
mod uring;

pub(crate) use uring::main;

use crate::command::{Command, DataEvent, Victim};
use crate::context::{Context, SessionClient, Work};
use crate::directory::Directory;
use crate::frontends::Frontends;
use crate::linger::Linger;
use crate::local_store::{LocalStore, SessionOutput};
use crate::net::{self, Access, Connections, SealOutcome};
use crate::observer::Observer;
use crate::owner::Owner;
use crate::pool::DataConfig;
use crate::sealers::Sealers;
use crate::volumes::{Stopped, Volumes};
use flow::{Budgets, Class, PoolScheduler, Submission};
use hostio::{Completion, Fd, Ring};
use part::Part;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::mpsc::Receiver;
use store::SessionId;
use tokio::sync::mpsc::UnboundedSender;
use tracing::error;
use types::plant::{Bug, planted};
use types::{Instant, Panic, PoolId, VolumeId, catch_panic};
use wire::Reply;

/// What connects a thread with the other nodes, and with the rest of its own.
#[derive(Debug)]
pub struct Endpoints {
    /// A socket in blocking mode that listens on `address`.
    pub listener: Fd,
    pub address: SocketAddr,
    pub directory: Directory,
    pub commands: Receiver<Command>,
    pub events: UnboundedSender<DataEvent>,
}

/// The state of one data thread, which does its I/O through `R`.
pub struct Thread<R> {
    /// Declared first, so that the ring is dropped before `store` releases the pool's lock (R12).
    cx: Context<R>,
    store: LocalStore,
    scheduler: PoolScheduler,
    net: Connections,
    volumes: Volumes,
    frontends: Frontends,
    sealers: Sealers,
    linger: Linger,
    // These buffers are reused, so that steady I/O does not allocate.
    store_outputs: Vec<store::Output>,
    engine_outputs: Vec<engine::Output>,
    net_events: Vec<net::Event>,
    commands: Receiver<Command>,
}

impl<R: Ring + Observer + 'static> Thread<R> {
    /// A thread without a pool. It does nothing before its first [`Self::turn`].
    pub fn new(config: DataConfig, ring: R, endpoints: Endpoints) -> Self {
        let Endpoints { listener, address, directory, commands, events } = endpoints;
        let budgets = Budgets::of(config.buffers);
        let access = Access::new(config.credentials, config.grants);
        Self {
            cx: Context::new(ring, events, address, directory),
            store: LocalStore::default(),
            scheduler: PoolScheduler::default(),
            net: Connections::new(config.node, listener, access, budgets.peers),
            volumes: Volumes::new(config.scrub, budgets),
            frontends: Frontends::new(),
            sealers: Sealers::default(),
            linger: Linger::default(),
            store_outputs: Vec::new(),
            engine_outputs: Vec::new(),
            net_events: Vec::new(),
            commands,
        }
    }

    pub fn ring(&mut self) -> &mut R {
        self.cx.ring()
    }

    /// The store, unless the pool is closed.
    pub fn store(&self) -> Option<&store::Store> {
        self.store.open().ok()
    }

    pub fn volumes(&self) -> &Volumes {
        &self.volumes
    }

    /// Handles `completions`, the waiting commands and the timers that are due, until nothing is left to
    /// do. The next turn must follow a completion, a command or [`Self::deadline`]. Breaks if the thread
    /// must exit.
    pub fn turn(&mut self, completions: &mut Vec<Completion>) -> ControlFlow<()> {
        let keeps_time = planted(Bug::StaleClock) && !completions.is_empty();
        if !keeps_time {
            self.cx.update_clock();
        }
        for completion in completions.drain(..) {
            self.route_completion(completion);
        }
        // FUSE requests are read from the kernel while completions are routed. A read must not
        // be checked against the lease at a time before the read arrived (R8).
        if !keeps_time {
            self.cx.update_clock();
        }
        loop {
            self.take_commands()?;
            if self.net.has_new_removals() {
                self.disconnect_removed_nodes();
            }
            // Inputs go before timers, so that no timeout fires for a reply that has arrived.
            self.process_work();
            self.fire_timers();
            if self.cx.has_work() {
                self.process_work();
            }
            self.flush();
            // Flushing may have closed a connection, and so have queued work.
            if !self.cx.has_work() {
                break;
            }
        }
        self.run_as(Part::Store, |thread| {
            thread.store.persist(&mut thread.store_outputs);
            if !thread.store_outputs.is_empty() {
                thread.route_store_outputs();
            }
        });
        if R::CHECKS_INVARIANTS {
            self.check_invariants();
        }
        ControlFlow::Continue(())
    }

    fn check_invariants(&mut self) {
        assert!(!self.cx.has_work(), "work is queued at the end of a turn");
        if let Some(deadline) = self.alarm_deadline() {
            let alarm = self.cx.alarm().deadline();
            assert!(alarm.is_some_and(|at| at <= deadline), "{alarm:?} misses {deadline:?}");
        }
    }

    /// When the next turn is due, if nothing happens until then.
    pub fn deadline(&mut self) -> Option<Instant> {
        let deadlines = [
            self.store.deadline(),
            self.scheduler.deadline(self.cx.now()),
            self.net.flow_deadline(),
            self.net.accept_deadline(),
            self.sealers.deadline(),
            self.cx.alarm().deadline(),
        ];
        deadlines.into_iter().flatten().min()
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
                    // the local one does (docs/internals/decisions/tuning.md).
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
        self.cx.ring().store_input(&input);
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
        self.cx.ring().store_outputs(&outputs);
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
        self.cx.ring().engine_input(id, &input);
        self.volumes.step(&mut self.cx, id, input, &mut outputs);
        self.cx.ring().engine_outputs(id, &outputs, &self.volumes);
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
    #[cold]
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
        self.cx.ring().panicked(panic);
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
}
