//! The flow control state of each peer, which all connections with that peer share. Credit is
//! kept for each of its pools, so that requests for a stalled disk do not hold back the others.

use crate::context::Context;
use flow::{Class, Fragment, Gate, Lane, Path, Submission};
use std::collections::BTreeMap;
use std::time::Duration;
use types::{Buf, Instant, MAX_IO, NodeId, PoolId};
use wire::{Encoded, Feedback, Frame, Reply, Signals};

/// A peer keeps its share of the budget for this long after its last large request.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Outgoing {
    encoded: Encoded,
    background: bool,
    /// It is the reply to a request.
    answers: bool,
}

/// The requests for one pool of a peer.
#[derive(Default)]
struct Target {
    gate: Gate,
    /// The bytes of unanswered requests that the pool accepts from this thread.
    credit: u64,
}

#[derive(Default)]
struct Peer {
    targets: BTreeMap<PoolId, Target>,
    path: Path<Outgoing>,
    /// Until when the peer counts as a user of this node's budget.
    busy_until: Instant,
}

impl Peer {
    fn is_idle(&self) -> bool {
        self.path.is_idle() && self.targets.values().all(|target| target.gate.is_empty())
    }

    /// Moves the requests that their pools' credit allows on to the path.
    fn admit_requests(&mut self, now: Instant) {
        for target in self.targets.values_mut() {
            // The credit is zero until the peer has announced one, so it needs a minimum.
            while let Some((submission, class)) = target.gate.pop(now, target.credit.max(MAX_IO)) {
                let Submission { link, seq, request, .. } = submission;
                enqueue(&mut self.path, link, class, &Frame::Request { seq, request });
            }
        }
    }
}

fn enqueue(path: &mut Path<Outgoing>, link: u64, class: Class, frame: &Frame) {
    let encoded = wire::encode(frame);
    let payload = encoded.payload.as_ref().map_or(0, Buf::len);
    let background = class == Class::Queued(Lane::Background);
    // Sequence number 0 reports an error of the session, and answers no request.
    let answers = matches!(frame, Frame::Reply { seq: 1.., .. });
    path.push(link, class, Outgoing { encoded, background, answers }, payload);
}

/// The other end of a connection.
#[derive(Clone, Copy)]
struct Endpoint {
    node: NodeId,
    /// `None` for an inbound connection, on which this node sends no requests.
    pool: Option<PoolId>,
}

pub(super) struct Peers {
    /// The bytes of buffers for the requests of all peers.
    budget: u64,
    peers: BTreeMap<NodeId, Peer>,
    /// By the owner number of the connection, which `flow` calls its link.
    endpoints: BTreeMap<u64, Endpoint>,
    /// No peer has a frame waiting or a marker pending. Most turns of the thread then skip them all.
    is_idle: bool,
}

impl Peers {
    pub(super) fn new(budget: u64) -> Self {
        Self { budget, peers: BTreeMap::new(), endpoints: BTreeMap::new(), is_idle: true }
    }

    pub(super) fn add(&mut self, owner: u32, node: NodeId, pool: Option<PoolId>) {
        self.endpoints.insert(owner.into(), Endpoint { node, pool });
        self.peers.entry(node).or_default();
    }

    /// Drops what a connection still has waiting.
    pub(super) fn remove(&mut self, owner: u32) {
        if let Some(target) = self.target(owner.into()) {
            target.gate.remove(owner.into());
        }
        let Some(Endpoint { node, .. }) = self.endpoints.remove(&owner.into()) else { return };
        if !self.endpoints.values().any(|other| other.node == node) {
            self.peers.remove(&node);
        } else if let Some(peer) = self.peers.get_mut(&node) {
            peer.path.remove(owner.into());
        }
    }

    pub(super) fn node(&self, owner: u32) -> Option<NodeId> {
        self.endpoints.get(&owner.into()).map(|endpoint| endpoint.node)
    }

    fn peer(&mut self, link: u64) -> Option<&mut Peer> {
        self.peers.get_mut(&self.endpoints.get(&link)?.node)
    }

    fn target(&mut self, link: u64) -> Option<&mut Target> {
        let Endpoint { node, pool } = *self.endpoints.get(&link)?;
        Some(self.peers.get_mut(&node)?.targets.entry(pool?).or_default())
    }

    pub(super) fn request(&mut self, submission: Submission) {
        self.is_idle = false;
        if let Some(target) = self.target(submission.link) {
            target.gate.push(submission);
        }
    }

    /// Records the peer's reply to a request.
    pub(super) fn answered(&mut self, cx: &mut Context, owner: u32, seq: u64) {
        if let Some(target) = self.target(owner.into())
            && let Some(answered) = target.gate.answered(cx.now(), owner.into(), seq)
        {
            cx.note_answer(Some(&answered));
        }
    }

    pub(super) fn reply(&mut self, cx: &Context, owner: u32, seq: u64, reply: Reply, class: Class) {
        self.is_idle = false;
        let Some(peer) = self.peer(owner.into()) else { return };
        if matches!(class, Class::Queued(Lane::Bulk | Lane::Background)) {
            peer.busy_until = cx.now().after(BUSY_TIMEOUT);
        }
        let class = if matches!(reply, Reply::Data { .. } | Reply::Pong { .. }) {
            class
        } else {
            Class::Immediate
        };
        enqueue(&mut peer.path, owner.into(), class, &Frame::Reply { seq, reply });
    }

    /// Applies what a connection has received. Returns the signals for an acknowledgement, or `None`
    /// if the connection has no session.
    pub(super) fn received(
        &mut self,
        cx: &Context,
        owner: u32,
        feedback: Feedback,
    ) -> Option<Signals> {
        if let Some(target) = self.target(owner.into())
            && let Some(credit) = feedback.credit
        {
            target.credit = u64::from(credit);
        }
        let peer = self.peer(owner.into())?;
        let now = cx.now();
        let interactive = cx.is_interactive() || feedback.interactive;
        for _ in 0..feedback.acknowledged {
            if !peer.path.acknowledged(now, owner.into(), interactive) {
                break;
            }
        }
        Some(Signals { interactive: cx.is_interactive(), ..Signals::default() })
    }

    /// Calls `send` for each fragment whose turn has come, with its connection and with whether it
    /// completes the reply to a request.
    pub(super) fn release(&mut self, cx: &Context, mut send: impl FnMut(u32, Encoded, bool)) {
        self.is_idle = true;
        let now = cx.now();
        let interactive = cx.is_interactive();
        let busy_peers = self.peers.values().filter(|peer| now < peer.busy_until).count();
        for peer in self.peers.values_mut() {
            peer.admit_requests(now);
            while let Some(Fragment { link, frame, range, marker }) = peer.path.pop(now) {
                let Outgoing { encoded, background, answers } = frame;
                let credit = flow::credit(self.budget, busy_peers, now < peer.busy_until);
                let credit = u32::try_from(credit).unwrap_or(u32::MAX);
                let last = range.end == encoded.payload.as_ref().map_or(0, Buf::len);
                let signals = Signals { marker, background, interactive, credit };
                send(link as u32, encoded.fragment(range, signals), answers && last);
            }
            self.is_idle &= peer.is_idle();
        }
    }

    /// Whether [`Self::release`] would find nothing to do.
    pub(super) fn is_idle(&self) -> bool {
        self.is_idle
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        if self.is_idle {
            return None;
        }
        self.peers.values().filter_map(|peer| peer.path.deadline()).min()
    }
}
