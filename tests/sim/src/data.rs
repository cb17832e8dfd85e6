//! The data threads of a node. They mirror `replicator/data`, with the same state machines and work
//! queue, but with simulated disks, connections and clients instead of io_uring.

mod commands;
mod pool;
mod reopen;
mod reports;
mod seal;
mod state;

pub use pool::Pool;
pub use state::{Attached, Data, Work};

use crate::check::eras::Eras;
use crate::clock::Time;
use crate::counters::Counter;
use crate::disk::{DiskOp, ENOSPC};
use crate::drive::DiskId;
use crate::event::Event;
use crate::net::{ConnId, Item, Purpose};
use crate::plan::Trigger;
use crate::world::World;
use data::{Answer, DataError, DataEvent, Diversion};
use engine::{Engine, Input as EngineInput, LinkId, Output as EngineOutput};
use state::{LinkEnd, Pending, SessionEnd, respond};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use store::{Input as StoreInput, Output as StoreOutput, SessionId, Store};
use types::{Epoch, InSync, IoError, VolumeId};
use wire::{Frame, Hello, Reply, Request, WireError};

impl World {
    pub(crate) fn data_mut(&mut self, n: usize) -> Option<&mut Data> {
        self.nodes[n].process.as_mut().map(|process| &mut process.data)
    }

    pub(crate) fn attached_mut(&mut self, n: usize, volume: VolumeId) -> Option<&mut Attached> {
        self.data_mut(n)?.volumes.get_mut(&volume)
    }

    pub(crate) fn diversion(&self, n: usize, volume: VolumeId) -> Option<&Diversion> {
        self.nodes[n].process.as_ref()?.data.diversions.get(&volume)
    }

    /// The epoch and the size in bytes with which a device of `volume` is served.
    pub(crate) fn device_info(&mut self, n: usize, volume: VolumeId) -> Option<(Epoch, u64)> {
        if let Some(diversion) = self.diversion(n, volume) {
            return Some((diversion.epoch, diversion.size));
        }
        self.attached_mut(n, volume).map(|attached| (attached.epoch, attached.engine.status().size))
    }

    pub(crate) fn pool(&self, at: DiskId) -> Option<&Pool> {
        Some(&self.nodes[at.node].process.as_ref()?.data.pools[at.number])
    }

    pub(crate) fn pool_mut(&mut self, at: DiskId) -> Option<&mut Pool> {
        Some(&mut self.data_mut(at.node)?.pools[at.number])
    }

    /// Drains the work queue. The process may die before it is empty.
    pub(crate) fn drain_work(&mut self, n: usize) {
        let run = self.nodes[n].run;
        while let Some(work) = self.data_mut(n).and_then(|data| data.work.pop_front()) {
            match work {
                Work::Store(number, input) => self.store_input(DiskId { node: n, number }, input),
                Work::Engine(volume, input) => self.step_engine(n, volume, input),
                Work::Front(volume, id, result) => self.front_done(n, volume, id, result),
            }
            if !self.is_run(n, run) {
                return;
            }
        }
        self.disks(n).for_each(|at| self.step_store(at, Store::persist));
        if self.is_run(n, run) {
            self.arm(n);
        }
    }

    /// Schedules a wake-up for the thread's next timer.
    fn arm(&mut self, n: usize) {
        let now = self.now;
        let node = &mut self.nodes[n];
        let clock = node.clock;
        let run = node.run;
        let Some(process) = &mut node.process else { return };
        let Some(deadline) = process.data.deadline() else { return };
        let at = clock.when(deadline).max(now);
        if at < process.data.wake {
            process.data.wake = at;
            self.post(at, Event::Data { node: n, run });
        }
    }

    /// Runs the timers that are due.
    pub(crate) fn data_timer(&mut self, n: usize) {
        let now = self.local(n);
        let true_now = self.now;
        let Some(data) = self.data_mut(n) else { return };
        if data.wake > true_now {
            // An earlier wake-up superseded this one.
            return;
        }
        data.wake = Time::MAX;
        for (number, pool) in data.pools.iter_mut().enumerate() {
            if pool.timer.take_if(|at| *at <= now).is_some() {
                data.work.push_back(Work::Store(number, StoreInput::Tick));
            }
        }
        for (id, volume) in &mut data.volumes {
            if volume.tick.is_some_and(|at| at <= now) {
                volume.tick = None;
                data.work.push_back(Work::Engine(*id, EngineInput::Tick));
            }
        }
        let overdue: Vec<u64> =
            data.sealers.iter().filter(|(_, s)| s.until <= now).map(|(id, _)| *id).collect();
        for id in overdue {
            self.end_seal(n, id, None);
        }
        self.drain_work(n);
    }

    // ---- store -------------------------------------------------------------------------------

    fn store_input(&mut self, at: DiskId, input: StoreInput) {
        let now = self.local(at.node);
        match input {
            // Another pool must not report the replica as missing (R11).
            StoreInput::Open { session, hello }
                if self.store(at).is_none() || self.pool_id(at) != hello.pool =>
            {
                let reason = "its pool is out of service".to_owned();
                self.store_reply(at.node, session, 0, Reply::Failed(WireError::Refused { reason }));
                self.store_closed(at.node, session);
            }
            input => self.step_store(at, |store, out| store.take(now, input, out)),
        }
    }

    fn step_store(&mut self, at: DiskId, step: impl FnOnce(&mut Store, &mut Vec<StoreOutput>)) {
        let n = at.node;
        let run = self.nodes[at.node].run;
        let Some(data) = self.data_mut(n) else { return };
        let mut outputs = std::mem::take(&mut data.store_outputs);
        data.pools[at.number].step(&mut outputs, step);
        self.close_if_failed(at, &outputs);
        for output in outputs.drain(..) {
            if !self.survives(n) || self.nodes[n].run != run {
                return;
            }
            self.store_output(at, output);
        }
        if let Some(data) = self.data_mut(n) {
            data.store_outputs = outputs;
        }
    }

    fn store_output(&mut self, at: DiskId, output: StoreOutput) {
        let n = at.node;
        match output {
            StoreOutput::Reply { session, seq, reply } => self.store_reply(n, session, seq, reply),
            StoreOutput::CloseSession { session } => self.store_closed(n, session),
            StoreOutput::Read { id, offset, len } => {
                self.pool_io(at, id.0, DiskOp::Read { offset, len });
            }
            StoreOutput::Write { id, offset, data, durable } => {
                self.pool_io(at, id.0, DiskOp::Write { offset, data, durable });
            }
            StoreOutput::Sync { id } => {
                let mark = self.drive(at).disk.mark();
                self.pool_io(at, id.0, DiskOp::Sync { mark });
            }
            StoreOutput::Zero { id, offset, len } => {
                self.drive_mut(at).saw_extent_at(offset);
                self.pool_io(at, id.0, DiskOp::Zero { offset, len });
            }
            StoreOutput::AdminDone { op, result } => {
                if self.data_mut(n).is_some_and(|data| data.catalog_writes.remove(&op)) {
                    self.note_catalog(at);
                }
                let answer = self.data_mut(n).and_then(|data| data.admin.remove(&(at.number, op)));
                respond(answer, result.map_err(DataError::Store));
            }
            StoreOutput::Timer(due) => {
                if let Some(pool) = self.pool_mut(at) {
                    pool.timer = Some(pool.timer.map_or(due, |old| old.min(due)));
                }
            }
            StoreOutput::Event(event) => self.store_event(at, &event),
        }
    }

    fn pool_io(&mut self, at: DiskId, io: u64, op: DiskOp) {
        let sync = matches!(op, DiskOp::Sync { .. } | DiskOp::Write { durable: true, .. });
        let delay = self.disk_time(at, sync);
        let queued = self.drive_mut(at).disk.submit(io, op);
        self.checks.bounds.disk_queue(queued);
        self.after(delay, Event::Disk { at, run: self.nodes[at.node].run, io });
    }

    pub(crate) fn disk_done(&mut self, at: DiskId, io: u64) {
        let Some(result) = self.drive_mut(at).disk.complete(io) else { return };
        if matches!(result, store::IoResult::Done(Err(ENOSPC))) {
            self.counters.count(Counter::NoSpace, 1);
        }
        let id = store::IoId(io);
        self.data_input(at.node, Work::Store(at.number, StoreInput::Io { id, result }));
    }

    fn store_reply(&mut self, n: usize, session: SessionId, seq: u64, reply: Reply) {
        let Some((_, end)) = self.data_mut(n).and_then(|data| data.sessions.get(&session).copied())
        else {
            return;
        };
        match end {
            SessionEnd::Conn(conn, side) => {
                self.send_item(conn, side, Item::Frame(Box::new(Frame::Reply { seq, reply })));
            }
            SessionEnd::Engine(volume, link) => {
                let work = Work::Engine(volume, EngineInput::Reply { link, seq, reply });
                if let Some(data) = self.data_mut(n) {
                    data.work.push_back(work);
                }
            }
            SessionEnd::Sealer(id) => self.sealer_reply(n, id, reply),
        }
    }

    /// The store ended a session.
    fn store_closed(&mut self, n: usize, session: SessionId) {
        let Some(data) = self.data_mut(n) else { return };
        match data.sessions.remove(&session).map(|(_, end)| end) {
            Some(SessionEnd::Conn(conn, side)) => self.close_conn(conn, side),
            Some(SessionEnd::Engine(volume, link)) => {
                data.work.push_back(Work::Engine(volume, EngineInput::Disconnected { link }));
            }
            Some(SessionEnd::Sealer(_)) | None => {}
        }
    }

    // ---- sessions ----------------------------------------------------------------------------

    /// Ports are not simulated: a session reaches the pool that it names.
    fn open_session(&mut self, n: usize, end: SessionEnd, hello: Hello) -> Option<SessionId> {
        let number = self.disk_with(n, hello.pool).number;
        let data = self.data_mut(n)?;
        data.next_session += 1;
        let session = SessionId(data.next_session);
        data.sessions.insert(session, (number, end));
        data.work.push_back(Work::Store(number, StoreInput::Open { session, hello }));
        Some(session)
    }

    fn store_request(&mut self, n: usize, session: SessionId, seq: u64, request: Request) {
        if let Some(data) = self.data_mut(n)
            && let Some(&(number, _)) = data.sessions.get(&session)
        {
            data.work.push_back(Work::Store(number, StoreInput::Request { session, seq, request }));
        }
    }

    fn end_session(&mut self, n: usize, session: SessionId) {
        if let Some(data) = self.data_mut(n)
            && let Some((number, _)) = data.sessions.remove(&session)
        {
            data.work.push_back(Work::Store(number, StoreInput::Disconnected { session }));
        }
    }

    fn store_event(&mut self, at: DiskId, event: &store::Event) {
        self.note(|| format!("{at}: {event:?}"));
        let pool = self.pool_id(at);
        match *event {
            store::Event::PoolFull => self.report(at.node, DataEvent::PoolFull { pool }),
            store::Event::PoolFailed { errno } => {
                if let Some(data) = self.data_mut(at.node) {
                    data.fail_admin(at.number);
                }
                self.report(at.node, DataEvent::PoolClosed { pool, errno });
            }
            store::Event::ReadError { .. }
            | store::Event::ChecksumMismatch { .. }
            | store::Event::MetadataDamaged { .. }
            | store::Event::LogEndUnreadable => {}
        }
    }

    // ---- connections -------------------------------------------------------------------------

    /// The index of the node that listens on `address`. Node id `n` has 10.0.0.n.
    fn node_at(address: SocketAddr) -> Option<usize> {
        match address {
            SocketAddr::V4(address) => (address.ip().octets()[3] as usize).checked_sub(1),
            SocketAddr::V6(_) => None,
        }
    }

    fn connect(&mut self, n: usize, address: SocketAddr, purpose: Purpose) -> Option<ConnId> {
        let to = Self::node_at(address).filter(|to| *to < self.nodes.len())?;
        let run = self.nodes[n].run;
        let conn = self.net.connect((n, run), to, purpose);
        self.checks.bounds.connections(self.net.conns.len());
        self.send_item(conn, 0, Item::Syn);
        Some(conn)
    }

    /// Closes one end. Queued items are still sent, followed by a FIN.
    fn close_conn(&mut self, conn: ConnId, side: usize) {
        if let Some(found) = self.net.conns.get_mut(&conn)
            && found.ends[side].open
        {
            found.ends[side].open = false;
            self.send_item(conn, side, Item::Fin);
        }
    }

    /// Handles a connection that was closed or broken, as seen from `side`.
    pub(crate) fn conn_lost(&mut self, conn: ConnId, side: usize) {
        let Some(found) = self.net.conns.get_mut(&conn) else { return };
        let end = &mut found.ends[side];
        if !std::mem::take(&mut end.open) {
            return;
        }
        let n = end.node;
        let run = end.run;
        let purpose = std::mem::replace(&mut end.purpose, Purpose::Inbound(None));
        self.net.clear(conn, side);
        if !self.is_run(n, run) {
            return;
        }
        match purpose {
            Purpose::Inbound(Some(session)) => self.end_session(n, session),
            Purpose::Inbound(None) => {}
            Purpose::Engine(volume, link) => {
                if let Some(data) = self.data_mut(n) {
                    data.work.push_back(Work::Engine(volume, EngineInput::Disconnected { link }));
                }
            }
            Purpose::Sealer(id) => {
                self.end_seal(n, id, None);
            }
        }
        self.drain_work(n);
    }

    /// Handles an item that arrives at end `side`.
    pub(crate) fn receive_item(&mut self, conn: ConnId, side: usize, item: Item) {
        let Some(found) = self.net.conns.get_mut(&conn) else { return };
        let end = &mut found.ends[side];
        let n = end.node;
        if !self.nodes[n].powered {
            return;
        }
        let alive = self.nodes[n].process.is_some();
        match item {
            Item::Syn if alive => {
                (end.run, end.open) = (self.nodes[n].run, true);
                self.send_item(conn, side, Item::SynAck);
            }
            Item::Syn => self.send_item(conn, side, Item::Reset),
            Item::Reset => self.conn_lost(conn, side),
            _ if !end.open || end.run != self.nodes[n].run => {
                // The socket is closed: the kernel replies with a reset, except to a FIN.
                if !matches!(item, Item::Fin) {
                    self.send_item(conn, side, Item::Reset);
                }
            }
            Item::Fin => self.conn_lost(conn, side),
            Item::SynAck => {
                if let Purpose::Engine(volume, link) = end.purpose {
                    self.data_input(n, Work::Engine(volume, EngineInput::Connected { link }));
                }
            }
            Item::Frame(frame) => self.receive_frame(n, conn, side, *frame),
        }
    }

    fn receive_frame(&mut self, n: usize, conn: ConnId, side: usize, frame: Frame) {
        let Some(found) = self.net.conns.get(&conn) else { return };
        match (found.ends[side].purpose, frame) {
            (Purpose::Inbound(None), Frame::Hello(hello)) => {
                let session = self.open_session(n, SessionEnd::Conn(conn, side), hello);
                if let Some(found) = self.net.conns.get_mut(&conn) {
                    found.ends[side].purpose = Purpose::Inbound(session);
                }
            }
            (Purpose::Inbound(Some(session)), Frame::Request { seq, request }) => {
                self.store_request(n, session, seq, request);
            }
            (Purpose::Engine(volume, link), Frame::Reply { seq, reply }) => {
                if let Some(data) = self.data_mut(n) {
                    let input = EngineInput::Reply { link, seq, reply };
                    data.work.push_back(Work::Engine(volume, input));
                }
            }
            (Purpose::Sealer(id), Frame::Reply { reply, .. }) => self.sealer_reply(n, id, reply),
            _ => self.close_conn(conn, side),
        }
        self.drain_work(n);
    }

    // ---- engines -----------------------------------------------------------------------------

    /// Starts an engine. `answer` receives the ISR once the engine has reconciled it.
    fn start_engine(
        &mut self,
        n: usize,
        config: engine::EngineConfig,
        answer: Answer<Vec<InSync>>,
    ) {
        let instance = config.instance;
        let id = config.volume;
        let epoch = config.epoch;
        let local = config.members.iter().find(|member| member.address.is_none());
        let home = local.map_or(0, |member| self.disk_with(n, member.pool).number);
        let Some(data) = self.data_mut(n) else { return };
        if data.volumes.contains_key(&id) {
            return respond(Some(answer), Err(DataError::Attached(id)));
        }
        let engine = Engine::new(config).scrubbing(data.scrub);
        let links = BTreeMap::new();
        let replicas = BTreeMap::new();
        let eras = Eras::default();
        data.volumes.insert(
            id,
            Attached {
                engine,
                epoch,
                instance,
                pending: Pending { start: Some(answer), ..Pending::default() },
                home,
                links,
                replicas,
                eras,
                disconnected: false,
                shrunk: 0,
                tick: None,
            },
        );
        // Successive attachments get different shares of the rebuild budget.
        let window = engine::ResyncWindow {
            bytes: types::REGION << ((epoch.0 + n as u64) % 5) >> 2,
            small_steps: epoch.0.is_multiple_of(3),
        };
        self.data_input(n, Work::Engine(id, EngineInput::ResyncWindow(window)));
        self.data_input(n, Work::Engine(id, EngineInput::Start));
    }

    fn step_engine(&mut self, n: usize, id: VolumeId, input: EngineInput) {
        let now = self.local(n);
        let true_now = self.now;
        let run = self.nodes[n].run;
        let Some(data) = self.data_mut(n) else { return };
        let Some(volume) = data.volumes.get_mut(&id) else {
            if let EngineInput::Io { id: io, .. } = input {
                data.work.push_back(Work::Front(id, io, Err(IoError::Io)));
            }
            return;
        };
        if let EngineInput::Reply { link, seq, reply } = &input
            && let Some((replica, heard)) = volume.replicas.get_mut(link)
        {
            *heard = true_now;
            volume.eras.answered(*link, *replica, *seq, reply);
        }
        let mut outputs = std::mem::take(&mut data.engine_outputs);
        volume.disconnected = false;
        volume.engine.step(now, input, &mut outputs);
        volume.tick = match (volume.tick, volume.engine.next_timer()) {
            (Some(earlier), Some(wanted)) => Some(earlier.min(wanted)),
            (_, wanted) => wanted,
        };
        if let Some(epoch) = volume.engine.is_flushed().then_some(volume.epoch) {
            self.checks.engine_is_flushed(id, epoch);
        }
        for output in outputs.drain(..) {
            if !self.survives(n) || self.nodes[n].run != run {
                return;
            }
            self.engine_output(n, id, output);
        }
        if let Some(data) = self.data_mut(n) {
            data.engine_outputs = outputs;
        }
    }

    fn engine_output(&mut self, n: usize, id: VolumeId, output: EngineOutput) {
        let Some(data) = self.data_mut(n) else { return };
        let Some(volume) = data.volumes.get_mut(&id) else { return };
        let epoch = volume.epoch;
        match output {
            EngineOutput::Complete { id: io, result } => match volume.pending.ios.remove(&io) {
                None => data.work.push_back(Work::Front(id, io, result)),
                answer => respond(answer, Ok(result)),
            },
            EngineOutput::Connect { link, address, hello } => {
                // The other pools of the node are reached through a connection.
                let home = volume.home;
                let sibling = self.disk_with(n, hello.pool).number != home;
                let own = sibling.then(|| SocketAddr::from(([10, 0, 0, n as u8 + 1], 0)));
                self.link_connect(n, id, link, address.or(own), hello);
            }
            EngineOutput::Send { link, seq, request, background } => {
                let end = volume.links.get(&link).copied();
                let probes = volume.disconnected || !volume.engine.is_active();
                let lags = matches!(request, Request::Read { .. })
                    && !background
                    && volume.engine.has_unreplicated_writes();
                volume.eras.sent(link, seq, &request, background);
                // A resync may inspect single blocks of its target (R5).
                if let Request::Read { len, .. } = request
                    && !(background && u64::from(len) == types::BLOCK)
                    && let Some((replica, _)) = volume.replicas.get(&link).copied()
                {
                    self.check_source(n, id, epoch, replica);
                }
                match request {
                    Request::CloseEra { era } => {
                        self.check_era(n, id, epoch, era);
                        self.trigger(Trigger::EraClosing);
                    }
                    Request::Snapshot { .. } | Request::Revert { .. } => {
                        self.trigger(Trigger::Snapshotting)
                    }
                    Request::MarkLost { .. } => self.counters.count(Counter::LostMarkers, 1),
                    Request::Ping { .. } if probes => {
                        if let Some(LinkEnd::Remote(conn)) = end
                            && let Some(conn) = self.net.conns.get(&conn)
                        {
                            self.probe_sent(n, conn.ends[1].node);
                        }
                    }
                    Request::Close { clean: true } => {
                        self.trigger(Trigger::Closing);
                        self.synced_for_stop(id, epoch);
                    }
                    _ => {}
                }
                match end {
                    // A transient error sends the read to a replica that may lack a write (R28).
                    Some(LinkEnd::Local(session))
                        if lags && !self.healing && self.rng.one_in(4) =>
                    {
                        self.store_reply(
                            n,
                            session,
                            seq,
                            Reply::Failed(WireError::Disk { errno: crate::disk::EIO }),
                        );
                    }
                    Some(LinkEnd::Local(session)) => self.store_request(n, session, seq, request),
                    Some(LinkEnd::Remote(conn)) => {
                        let frame = Frame::Request { seq, request };
                        self.send_item(conn, 0, Item::Frame(Box::new(frame)));
                    }
                    None => {}
                }
            }
            EngineOutput::Disconnect { link } => {
                volume.disconnected = true;
                volume.replicas.remove(&link);
                volume.eras.closed(link);
                match volume.links.remove(&link) {
                    Some(LinkEnd::Local(session)) => self.end_session(n, session),
                    Some(LinkEnd::Remote(conn)) => self.close_conn(conn, 0),
                    None => {}
                }
            }
            EngineOutput::Unreplicated { slot, bytes } => {
                self.devices.log_write_back(n, id, slot, bytes)
            }
            EngineOutput::Stopped { clean } => self.stopped(n, id, clean),
            report => self.engine_report(n, id, epoch, report),
        }
    }

    fn stopped(&mut self, n: usize, id: VolumeId, clean: bool) {
        let Some(data) = self.data_mut(n) else { return };
        let Some(volume) = data.volumes.remove(&id) else { return };
        for end in volume.links.into_values() {
            match end {
                LinkEnd::Local(session) => self.end_session(n, session),
                LinkEnd::Remote(conn) => self.close_conn(conn, 0),
            }
        }
        let epoch = volume.epoch;
        self.note(|| format!("node {} epoch {epoch}: engine stopped, clean: {clean}", n + 1));
        respond(volume.pending.stop, Ok(clean));
    }

    /// Called when an engine sends a clean `Close`. All acknowledged writes are then durable on
    /// every replica, whether or not the engine receives the replies in time.
    fn synced_for_stop(&mut self, id: VolumeId, epoch: Epoch) {
        if let Some(index) = self.checks.volume(id)
            && self.checks.blocks[index].newest() == epoch
        {
            self.checks.blocks[index].closed();
        }
    }

    fn link_connect(
        &mut self,
        n: usize,
        id: VolumeId,
        link: LinkId,
        address: Option<SocketAddr>,
        hello: Hello,
    ) {
        let replica = hello.replica;
        let end = match address {
            None => {
                let end = SessionEnd::Engine(id, link);
                let Some(session) = self.open_session(n, end, hello) else { return };
                if let Some(data) = self.data_mut(n) {
                    data.work.push_back(Work::Engine(id, EngineInput::Connected { link }));
                }
                LinkEnd::Local(session)
            }
            Some(address) => match self.connect(n, address, Purpose::Engine(id, link)) {
                Some(conn) => {
                    self.send_item(conn, 0, Item::Frame(Box::new(Frame::Hello(hello))));
                    LinkEnd::Remote(conn)
                }
                None => {
                    if let Some(data) = self.data_mut(n) {
                        data.work.push_back(Work::Engine(id, EngineInput::Disconnected { link }));
                    }
                    return;
                }
            },
        };
        if let Some(volume) = self.data_mut(n).and_then(|data| data.volumes.get_mut(&id)) {
            volume.links.insert(link, end);
            volume.replicas.insert(link, (replica, 0));
        }
    }

    /// Queues work for the data thread of node `n` and drains the queue.
    pub(crate) fn data_input(&mut self, n: usize, work: Work) {
        if let Some(process) = &mut self.nodes[n].process {
            process.data.work.push_back(work);
            self.drain_work(n);
        }
    }
}
