//! The ring of a simulated data thread. It only records what a turn does. The world carries that out
//! afterwards, in the same order and at the same instant.

use crate::rng::Rng;
use data::{Observer, Volumes};
use engine::{Input, Output};
use hostio::{Fd, Op, Ring, Token};
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use types::{Buf, Instant, Panic, VolumeId};

/// A descriptor for a simulated disk or socket. It only serves as a name, and nothing is sent through it.
///
/// # Panics
/// If the simulator has run out of descriptors.
pub(crate) fn new_descriptor() -> OwnedFd {
    UnixDatagram::unbound().expect("a run has a few hundred descriptors at most").into()
}

/// Something that a thread has done during a turn.
#[derive(Debug)]
pub(super) enum Action {
    Submit(Token, Op),
    Cancel(Token),
    /// The socket has accepted these bytes at once.
    Send(Fd, Vec<Buf>),
    ShutDown(Fd),
    EngineInput(VolumeId, Input),
    EngineOutput(VolumeId, Output, EngineFacts),
    /// After a step, the engine had no acknowledged write that was not flushed.
    EngineIsFlushed(VolumeId),
    StoreEvent(store::Event),
    CatalogWritten,
    Panicked(Panic),
}

impl Action {
    /// Whether a daemon can be made to die just before it.
    pub(super) fn is_crash_point(&self) -> bool {
        match self {
            Self::Submit(_, op) => !matches!(op, Op::Recv { .. }),
            Self::Send(..) | Self::EngineOutput(..) => true,
            _ => false,
        }
    }
}

/// The state of an engine at one of its outputs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EngineFacts {
    /// It is not active yet, or has just closed a link. A ping then asks whether a replica can be kept.
    pub(crate) is_probing: bool,
    pub(crate) has_unreplicated_writes: bool,
}

pub(crate) struct SimRing {
    pub(super) now: Instant,
    pub(super) actions: Vec<Action>,
    rng: Rng,
    /// The administrative operations in flight that write a catalog.
    catalog_writes: BTreeSet<u64>,
}

impl SimRing {
    pub(super) fn new(now: Instant, rng: Rng) -> Self {
        Self { now, actions: Vec::new(), rng, catalog_writes: BTreeSet::new() }
    }
}

impl Ring for SimRing {
    fn now(&self) -> Instant {
        self.now
    }

    fn submit(&mut self, token: Token, op: Op) {
        self.actions.push(Action::Submit(token, op));
    }

    fn cancel(&mut self, token: Token) {
        self.actions.push(Action::Cancel(token));
    }

    fn tcp_socket(&mut self, _: &SocketAddr) -> io::Result<Fd> {
        Ok(Fd::new(new_descriptor()))
    }

    /// Now and then the socket's buffer is full after any byte.
    fn send_at_once(&mut self, socket: &Fd, bufs: &mut Vec<Buf>) {
        let mut accepted = std::mem::take(bufs);
        if self.rng.one_in(32) {
            *bufs = accepted.split_off(self.rng.index(accepted.len()));
            let split = self.rng.index(bufs[0].len());
            accepted.push(bufs[0].slice(0..split));
            bufs[0] = bufs[0].slice(split..bufs[0].len());
        }
        self.actions.push(Action::Send(Fd::clone(socket), accepted));
    }

    fn shut_down(&mut self, socket: &Fd) {
        self.actions.push(Action::ShutDown(Fd::clone(socket)));
    }

    /// Only a device's socket is asked, whose descriptor is one end of a real pair.
    fn is_shut_down(&self, socket: &Fd) -> bool {
        hostio::net::is_shut_down(socket)
    }
}

impl Observer for SimRing {
    const CHECKS_INVARIANTS: bool = true;

    fn store_input(&mut self, input: &store::Input) {
        if let store::Input::Admin { op, admin: store::Admin::SetCatalog { .. } } = input {
            self.catalog_writes.insert(*op);
        }
    }

    fn store_outputs(&mut self, outputs: &[store::Output]) {
        for output in outputs {
            match output {
                store::Output::Event(event) => self.actions.push(Action::StoreEvent(event.clone())),
                store::Output::AdminDone { op, .. } if self.catalog_writes.remove(op) => {
                    self.actions.push(Action::CatalogWritten);
                }
                _ => {}
            }
        }
    }

    fn engine_input(&mut self, volume: VolumeId, input: &Input) {
        if matches!(input, Input::Reply { .. } | Input::Snapshot { .. } | Input::Compare { .. }) {
            self.actions.push(Action::EngineInput(volume, input.clone()));
        }
    }

    fn engine_outputs(&mut self, volume: VolumeId, outputs: &[Output], volumes: &Volumes) {
        let Some(engine) = volumes.engine(volume) else { return };
        if engine.is_flushed() {
            self.actions.push(Action::EngineIsFlushed(volume));
        }
        let mut facts = EngineFacts {
            is_probing: !engine.is_active(),
            has_unreplicated_writes: engine.has_unreplicated_writes(),
        };
        for output in outputs {
            facts.is_probing |= matches!(output, Output::Disconnect { .. });
            self.actions.push(Action::EngineOutput(volume, output.clone(), facts));
        }
    }

    fn panicked(&mut self, panic: &Panic) {
        self.actions.push(Action::Panicked(panic.clone()));
    }
}
