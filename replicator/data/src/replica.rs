//! The replica side: sessions of engines and the store's effects.

use super::command::{DataError, DataEvent};
use super::conn::{Conn, Event, Purpose};
use super::meter::Operation;
use super::refusals::Refusal;
use super::thread::{Owner, POOL, PoolIo, SessionEnd, Thread, Work};
use hostio::{Completion, Fd, Op, Token};
use std::os::fd::OwnedFd;
use store::{Input, IoId, IoResult, Output, SessionId};
use tracing::{info, warn};
use types::{BufMut, VolumeId};
use wire::{Frame, Hello, Reply, Request};

impl Thread {
    pub(super) fn step_store(&mut self, input: Input) {
        self.store.take(self.now, input, &mut self.store_outputs);
        self.store_effects();
    }

    /// Once for a turn of the loop, so that its records share a block of the log.
    pub(super) fn persist_store(&mut self) {
        self.store.persist(&mut self.store_outputs);
        self.store_effects();
    }

    fn store_effects(&mut self) {
        let mut outputs = std::mem::take(&mut self.store_outputs);
        for output in outputs.drain(..) {
            self.store_output(output);
        }
        self.store_outputs = outputs;
    }

    fn store_output(&mut self, output: Output) {
        match output {
            Output::Reply { session, seq, reply } => self.store_reply(session, seq, reply),
            Output::CloseSession { session } => self.store_closed(session),
            Output::Read { id, offset, len } => {
                let buf = BufMut::with_len(len as usize);
                let fd = Fd::clone(&self.pool_fd);
                self.pool_io(id, Operation::Read(len.into()), Op::ReadAt { fd, offset, buf });
            }
            Output::Write { id, offset, data, durable } => {
                let fd = Fd::clone(&self.pool_fd);
                let write = Operation::Write(data.len() as u64);
                self.pool_io(id, write, Op::WriteAt { fd, offset, data, dsync: durable });
            }
            Output::Sync { id } => {
                let fd = Fd::clone(&self.pool_fd);
                self.pool_io(id, Operation::Flush, Op::Sync { fd });
            }
            Output::Zero { id, offset, len } => {
                let fd = Fd::clone(&self.pool_fd);
                self.pool_io(id, Operation::Discard(len), Op::Zero { fd, offset, len });
            }
            Output::AdminDone { op, result } => {
                if let Some(answer) = self.admin.remove(&op) {
                    let _ = answer.send(result.map_err(DataError::Store));
                }
            }
            Output::Timer(at) => {
                self.store_timer = Some(self.store_timer.map_or(at, |earlier| earlier.min(at)));
            }
            Output::Event(event) => self.store_event(&event),
        }
    }

    fn pool_io(&mut self, id: IoId, operation: Operation, op: Op) {
        self.disk_meter.begin(self.now, id.0, operation);
        let read = if let Operation::Read(len) = operation { Some(len) } else { None };
        let index = id.0 as u32;
        let slot = index as usize;
        if self.pool_ios.len() <= slot {
            self.pool_ios.resize(slot + 1, None);
        }
        self.pool_ios[slot] = Some(PoolIo { id, read });
        self.ring.submit(Token { owner: POOL, op: index }, op);
    }

    pub(super) fn pool_completed(&mut self, completion: Completion) {
        let slot = completion.token.op as usize;
        let Some(io) = self.pool_ios.get_mut(slot).and_then(Option::take) else { return };
        let result = match (io.read, completion.buf) {
            (Some(len), Some(buf)) => IoResult::Read(match completion.result {
                Ok(bytes) if u64::from(bytes) == len => Ok(buf.freeze()),
                // The pool ended before the replica did: its device shrank.
                Ok(_) => Err(EIO),
                Err(errno) => Err(errno),
            }),
            (Some(_), None) => IoResult::Read(Err(EIO)),
            (None, _) => IoResult::Done(completion.result.map(|_| ())),
        };
        // A disk that cannot zero a range is not a failing one.
        let succeeded = matches!(
            result,
            IoResult::Read(Ok(_)) | IoResult::Done(Ok(()) | Err(nix::libc::EOPNOTSUPP))
        );
        self.disk_meter.end(self.now, io.id.0, succeeded);
        self.work.push_back(Work::Store(Input::Io { id: io.id, result }));
    }

    fn store_reply(&mut self, session: SessionId, seq: u64, reply: Reply) {
        match self.sessions.get(&session) {
            Some(SessionEnd::Conn(owner)) => {
                let owner = *owner;
                self.push_frame(owner, &Frame::Reply { seq, reply });
            }
            Some(SessionEnd::Engine { volume, link }) => {
                let input = engine::Input::Reply { link: *link, seq, reply };
                self.work.push_back(Work::Engine(*volume, input));
            }
            Some(SessionEnd::Sealer(id)) => {
                let id = *id;
                self.sealer_reply(id, reply);
            }
            None => {}
        }
    }

    /// The store ended a session.
    fn store_closed(&mut self, session: SessionId) {
        match self.sessions.remove(&session) {
            Some(SessionEnd::Conn(owner)) => self.close_conn(owner, true),
            Some(SessionEnd::Engine { volume, link }) => {
                let input = engine::Input::Disconnected { link };
                self.work.push_back(Work::Engine(volume, input));
            }
            Some(SessionEnd::Sealer(_)) | None => {}
        }
    }

    fn store_event(&mut self, event: &store::Event) {
        match event {
            store::Event::PoolFull => {
                warn!("the pool has no room for a volume that grows: its writes wait");
                self.tell(DataEvent::PoolFull);
            }
            store::Event::PoolFailed { errno } => {
                warn!(errno, "the pool failed: every replica in it is failed for good");
                for info in self.store.replicas() {
                    let reason = format!("the pool failed with errno {errno}");
                    self.tell(DataEvent::ReplicaFailed { replica: info.replica, reason });
                }
            }
            store::Event::ReplicaFailed { volume, replica, reason } => {
                warn!(%volume, %replica, reason, "a replica failed for good");
                let reason = reason.clone();
                self.tell(DataEvent::ReplicaFailed { replica: *replica, reason });
            }
            store::Event::ReadError { replica, offset, errno } => {
                warn!(%replica, offset, errno, "the disk could not read; another copy is used");
            }
            store::Event::ChecksumMismatch { replica, offset } => {
                self.checksum_errors += 1;
                warn!(%replica, offset, "a block did not match its checksum and was not served");
            }
        }
    }

    // ---- sessions ----------------------------------------------------------------------------

    pub(super) fn open_session(&mut self, end: SessionEnd, hello: Hello) -> SessionId {
        self.next_session += 1;
        let session = SessionId(self.next_session);
        self.sessions.insert(session, end);
        self.work.push_back(Work::Store(Input::Open { session, hello }));
        session
    }

    pub(super) fn open_inbound(&mut self, owner: u32, hello: Hello) -> SessionId {
        let session = self.open_session(SessionEnd::Conn(owner), hello);
        if let Some(Owner::Conn(conn)) = self.owners.get_mut(&owner) {
            conn.purpose = Purpose::Inbound(Some(session));
        }
        session
    }

    pub(super) fn request(&mut self, session: SessionId, seq: u64, request: Request) {
        self.work.push_back(Work::Store(Input::Request { session, seq, request }));
    }

    pub(super) fn end_session(&mut self, session: SessionId) {
        if self.sessions.remove(&session).is_some() {
            self.work.push_back(Work::Store(Input::Disconnected { session }));
        }
    }

    // ---- connections -------------------------------------------------------------------------

    pub(super) fn accepted(&mut self, fd: OwnedFd) {
        let from_others = |owner: &&Owner| matches!(owner, Owner::Conn(conn) if conn.is_inbound());
        let inbound = self.owners.values().filter(from_others).count();
        if inbound >= super::thread::MAX_CONNECTIONS {
            self.note_refusal(None, Refusal::Crowd, format_args!("{inbound} are open"));
            if !self.make_room() {
                return;
            }
        }
        let Ok(fd) = hostio::net::into_ring(fd) else { return };
        let _ = hostio::net::set_nodelay(&fd);
        let owner = self.new_owner();
        let conn = Conn::new(owner, fd, Purpose::Inbound(None), self.now);
        let Some(mut conn) = self.gate.secured(conn, None) else { return };
        conn.receive(&mut self.ring);
        self.owners.insert(owner, Owner::Conn(Box::new(conn)));
    }

    /// Closes the connection that has not said for the longest time what it wants, if there is one: strangers who say nothing
    /// must not keep nodes out.
    fn make_room(&mut self) -> bool {
        let silent = self.owners.iter().filter_map(|(owner, entry)| match entry {
            Owner::Conn(conn) if conn.is_inbound() && !conn.is_closed() => {
                matches!(conn.purpose, Purpose::Inbound(None)).then_some((conn.since, *owner))
            }
            _ => None,
        });
        let Some((_, owner)) = silent.min() else { return false };
        self.close_conn(owner, false);
        true
    }

    /// Breaks the connections that are not admitted any more. Engines connect anew, as after any break.
    pub(super) fn expel(&mut self) {
        if !self.gate.has_narrowed() {
            return;
        }
        for owner in self.owners.keys().copied().collect::<Vec<_>>() {
            if let Some(Owner::Conn(conn)) = self.owners.get_mut(&owner)
                && !self.gate.admits(conn)
            {
                conn.close(&mut self.ring);
                self.settle_conn(owner);
            }
        }
    }

    pub(super) fn push_frame(&mut self, owner: u32, frame: &Frame) {
        if let Some(Owner::Conn(conn)) = self.owners.get_mut(&owner) {
            conn.push(frame);
            self.unflushed.push(owner);
        }
    }

    pub(super) fn conn_completed(&mut self, owner: u32, completion: Completion) {
        let mut events = std::mem::take(&mut self.conn_events);
        let Some(Owner::Conn(conn)) = self.owners.get_mut(&owner) else { return };
        conn.completed(completion, &mut self.ring, &mut events);
        for event in events.drain(..) {
            self.conn_event(owner, event);
        }
        self.conn_events = events;
        self.settle_conn(owner);
    }

    /// Reads on, or reports and forgets a connection that is over.
    pub(super) fn settle_conn(&mut self, owner: u32) {
        let Some(Owner::Conn(conn)) = self.owners.get_mut(&owner) else { return };
        conn.receive(&mut self.ring);
        if !conn.is_closed() {
            return;
        }
        let purpose = std::mem::replace(&mut conn.purpose, Purpose::Inbound(None));
        if conn.is_over() {
            self.owners.remove(&owner);
        }
        match purpose {
            Purpose::Inbound(Some(session)) => self.end_session(session),
            Purpose::Inbound(None) => {}
            Purpose::Engine { volume, link } => {
                let input = engine::Input::Disconnected { link };
                self.work.push_back(Work::Engine(volume, input));
            }
            Purpose::Sealer(id) => self.sealer_lost(id),
        }
    }

    fn conn_event(&mut self, owner: u32, event: Event) {
        let Some(Owner::Conn(conn)) = self.owners.get_mut(&owner) else { return };
        if conn.is_draining() && !matches!(event, Event::Stranger(_)) {
            // Sent before its refusal was heard.
            return;
        }
        match (conn.purpose, event) {
            // What was queued while it connected goes out first; it begins with a Hello.
            (Purpose::Engine { volume, link }, Event::Connected) => {
                self.unflushed.push(owner);
                self.work.push_back(Work::Engine(volume, engine::Input::Connected { link }));
            }
            (Purpose::Sealer(_), Event::Connected) => self.unflushed.push(owner),
            (Purpose::Inbound(None), Event::Frame(Frame::Hello(hello)))
                if !self.gate.holds(owner) =>
            {
                self.greeted(owner, hello)
            }
            (_, Event::Frame(Frame::Request { seq, request: Request::Seal }))
                if self.gate.holds(owner) =>
            {
                self.gate.keep_seal(owner, seq)
            }
            (Purpose::Inbound(Some(session)), Event::Frame(Frame::Request { seq, request })) => {
                self.request(session, seq, request);
            }
            (Purpose::Engine { volume, link }, Event::Frame(Frame::Reply { seq, reply })) => {
                self.work
                    .push_back(Work::Engine(volume, engine::Input::Reply { link, seq, reply }));
            }
            (Purpose::Sealer(id), Event::Frame(Frame::Reply { reply, .. })) => {
                self.sealer_reply(id, reply);
            }
            (_, Event::Stranger(error)) if conn.is_inbound() => {
                self.note_refusal(Some(owner), Refusal::Stranger, format_args!("TLS: {error}"));
            }
            (_, Event::Stranger(error)) => {
                warn!(%error, "closed a data connection: it is not with one of the cluster's nodes");
            }
            (_, Event::Garbage(error)) => {
                info!(%error, "closed a data connection");
            }
            (_, Event::Frame(_) | Event::Connected) => {
                info!("closed a data connection: a frame came out of turn");
                conn.close(&mut self.ring);
            }
        }
    }

    /// Closes a connection, once its queue is sent if `drain`. Whoever asks needs no report.
    pub(super) fn close_conn(&mut self, owner: u32, drain: bool) {
        if let Some(Owner::Conn(conn)) = self.owners.get_mut(&owner) {
            conn.purpose = Purpose::Inbound(None);
            self.alarm.trigger();
            if drain {
                conn.drain(self.now, &mut self.ring);
            } else {
                conn.close(&mut self.ring);
            }
            if conn.is_over() {
                self.owners.remove(&owner);
            }
        }
    }

    pub(super) fn forget_volume_links(&mut self, volume: VolumeId) {
        let owners: Vec<u32> = self
            .owners
            .iter()
            .filter_map(|(owner, entry)| match entry {
                Owner::Conn(conn) => match conn.purpose {
                    Purpose::Engine { volume: of, .. } if of == volume => Some(*owner),
                    _ => None,
                },
                _ => None,
            })
            .collect();
        for owner in owners {
            self.close_conn(owner, true);
        }
    }
}

const EIO: i32 = nix::libc::EIO;
