//! The data threads of one daemon, and what its kernel keeps for them.

use super::ring::{SimRing, new_descriptor};
use crate::clock::{Alarm, Time};
use crate::rng::Rng;
use crate::sockets::{SocketId, Sockets};
use data::{Command, DataConfig, DataEvent, DataHandle, Directory, Endpoints, Volumes};
use hostio::{Completion, Fd, Token};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::mpsc;
use tokio::sync::mpsc::UnboundedSender;
use types::{BufMut, Instant, VolumeId};

/// A disk operation in flight.
pub(super) struct DiskIo {
    pub(super) token: Token,
    /// The destination of a read.
    pub(super) buf: Option<BufMut>,
}

/// The daemon's data thread, with the state of its ring.
pub(crate) struct Thread {
    pub(super) code: data::Thread<SimRing>,
    pub(super) address: SocketAddr,
    pub(super) commands: mpsc::Sender<Command>,
    /// What the next turn gets.
    pub(super) completions: Vec<Completion>,
    /// A timer has expired, or a command is waiting.
    pub(super) is_woken: bool,
    /// Until then it has no CPU, and its completions accumulate.
    pub(super) busy_until: Time,
    pub(super) alarm: Alarm,
    /// The number of turns in a row after which a timer was still due.
    pub(super) spins: u32,
    /// The number of the disk whose pool it has been given.
    pub(super) disk: Option<usize>,
    /// By the number under which the disk knows them.
    pub(super) disk_ios: BTreeMap<u64, DiskIo>,
    /// The copy-backs of its store that have been counted.
    pub(super) copy_backs: u64,
    /// The `accept` in flight.
    pub(super) accept: Option<Token>,
    /// Connections that wait to be accepted.
    pub(super) backlog: VecDeque<SocketId>,
}

impl Thread {
    pub(super) fn is_runnable(&self, now: Time) -> bool {
        (self.is_woken || !self.completions.is_empty()) && self.busy_until <= now
    }
}

pub(crate) struct Threads {
    /// In the order in which they were started.
    pub(super) all: Vec<Thread>,
    pub(crate) sockets: Sockets,
    /// Each with the address of the thread that it is for.
    pub(super) commands: mpsc::Receiver<(SocketAddr, Command)>,
    config: DataConfig,
    directory: Directory,
    events: UnboundedSender<DataEvent>,
}

impl Threads {
    /// No thread is started yet. The handle takes the one at `first` for granted.
    pub(crate) fn new(
        config: DataConfig,
        first: SocketAddr,
        events: UnboundedSender<DataEvent>,
    ) -> (Self, DataHandle) {
        let directory = Directory::default();
        let (handle, commands) = DataHandle::simulated(first, directory.clone());
        let sockets = Sockets::default();
        (Self { all: Vec::new(), sockets, commands, config, directory, events }, handle)
    }

    /// The index of the thread that listens on `port`.
    pub(crate) fn listening_on(&self, port: u16) -> Option<usize> {
        self.all.iter().position(|thread| thread.address.port() == port)
    }

    /// The index of the thread at `address`, which is started if there is none.
    pub(crate) fn start(&mut self, address: SocketAddr, now: Instant, rng: &mut Rng) -> usize {
        if let Some(index) = self.listening_on(address.port()) {
            return index;
        }
        let (commands, inbox) = mpsc::channel();
        let endpoints = Endpoints {
            listener: Fd::new(new_descriptor()),
            address,
            directory: self.directory.clone(),
            commands: inbox,
            events: self.events.clone(),
        };
        let ring = SimRing::new(now, rng.fork());
        self.all.push(Thread {
            code: data::Thread::new(self.config.clone(), ring, endpoints),
            address,
            commands,
            completions: Vec::new(),
            is_woken: false,
            busy_until: 0,
            alarm: Alarm::default(),
            spins: 0,
            disk: None,
            disk_ios: BTreeMap::new(),
            copy_backs: 0,
            accept: None,
            backlog: VecDeque::new(),
        });
        self.all.len() - 1
    }

    /// The store on the disk with this number, if its pool is open.
    pub(crate) fn store(&self, disk: usize) -> Option<&store::Store> {
        let mut threads = self.all.iter().filter(|thread| thread.disk == Some(disk));
        threads.find_map(|thread| thread.code.store())
    }

    /// The volumes of the thread that has an engine or a diversion for `volume`.
    pub(crate) fn home_of(&self, volume: VolumeId) -> Option<&Volumes> {
        let mut all = self.all.iter().map(|thread| thread.code.volumes());
        all.find(|volumes| volumes.device_info(volume).is_ok())
    }

    /// Hands a completion to its thread.
    pub(crate) fn complete(&mut self, thread: usize, completion: Completion) {
        self.all[thread].completions.push(completion);
    }

    /// Queues a new connection at the listener of `thread`.
    pub(crate) fn offer(&mut self, thread: usize, socket: SocketId) {
        self.sockets.open(socket);
        self.all[thread].backlog.push_back(socket);
        self.accept(thread);
    }

    /// Completes the `accept` of `thread`, if it has one in flight and a connection is waiting.
    pub(super) fn accept(&mut self, thread: usize) {
        let listener = &mut self.all[thread];
        if let Some(token) = listener.accept
            && let Some(socket) = listener.backlog.pop_front()
        {
            listener.accept = None;
            let fd = new_descriptor();
            self.sockets.name(&fd, socket);
            self.complete(thread, Completion { token, result: Ok(0), buf: None, fd: Some(fd) });
        }
    }
}
