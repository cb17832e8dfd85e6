//! The flow control state of each peer, which all connections with that peer share.

use crate::context::Context;
use flow::{Class, Fragment, Gate, Lane, Path, Submission};
use std::collections::BTreeMap;
use std::time::Duration;
use types::{Buf, Instant, MAX_IO, NodeId};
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

#[derive(Default)]
struct Peer {
    gate: Gate,
    path: Path<Outgoing>,
    /// The bytes of unanswered requests that the peer accepts from this node.
    credit: u64,
    /// Until when the peer counts as a user of this node's budget.
    busy_until: Instant,
}

impl Peer {
    fn send(&mut self, link: u64, class: Class, frame: &Frame) {
        let encoded = wire::encode(frame);
        let payload = encoded.payload.as_ref().map_or(0, Buf::len);
        let background = class == Class::Queued(Lane::Background);
        let answers = matches!(frame, Frame::Reply { seq: 1.., .. });
        self.path.push(link, class, Outgoing { encoded, background, answers }, payload);
    }
}

pub(super) struct Peers {
    /// The bytes of buffers for the requests of all peers.
    budget: u64,
    peers: BTreeMap<NodeId, Peer>,
    /// The peer of each connection, by owner number.
    nodes: BTreeMap<u64, NodeId>,
}

impl Peers {
    pub(super) fn new(budget: u64) -> Self {
        Self { budget, peers: BTreeMap::new(), nodes: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, owner: u32, node: NodeId) {
        self.nodes.insert(owner.into(), node);
        self.peers.entry(node).or_default();
    }

    /// Drops what a connection still has waiting.
    pub(super) fn remove(&mut self, owner: u32) {
        let Some(node) = self.nodes.remove(&owner.into()) else { return };
        if !self.nodes.values().any(|other| *other == node) {
            self.peers.remove(&node);
        } else if let Some(peer) = self.peers.get_mut(&node) {
            peer.gate.remove(owner.into());
            peer.path.remove(owner.into());
        }
    }

    fn peer(&mut self, link: u64) -> Option<&mut Peer> {
        self.peers.get_mut(self.nodes.get(&link)?)
    }

    pub(super) fn request(&mut self, submission: Submission) {
        if let Some(peer) = self.peer(submission.link) {
            peer.gate.push(submission);
        }
    }

    /// Records the peer's reply to a request.
    pub(super) fn answered(&mut self, cx: &mut Context, owner: u32, seq: u64) {
        if let Some(peer) = self.peer(owner.into())
            && let Some(answered) = peer.gate.answered(cx.now(), owner.into(), seq)
        {
            cx.note_answer(Some(&answered));
        }
    }

    pub(super) fn reply(&mut self, cx: &Context, owner: u32, seq: u64, reply: Reply, class: Class) {
        let Some(peer) = self.peer(owner.into()) else { return };
        if matches!(class, Class::Queued(Lane::Bulk | Lane::Background)) {
            peer.busy_until = cx.now().after(BUSY_TIMEOUT);
        }
        let class = if matches!(reply, Reply::Data { .. } | Reply::Pong { .. }) {
            class
        } else {
            Class::Immediate
        };
        peer.send(owner.into(), class, &Frame::Reply { seq, reply });
    }

    /// Applies what a connection has received. Returns the signals for an acknowledgement, or `None`
    /// if the connection has no session.
    pub(super) fn received(
        &mut self,
        cx: &Context,
        owner: u32,
        feedback: Feedback,
    ) -> Option<Signals> {
        let (peer, now) = (self.peer(owner.into())?, cx.now());
        peer.credit = feedback.credit.map_or(peer.credit, u64::from);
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
        let (now, interactive) = (cx.now(), cx.is_interactive());
        let busy_peers = self.peers.values().filter(|peer| now < peer.busy_until).count();
        for peer in self.peers.values_mut() {
            while let Some((submission, class)) = peer.gate.pop(now, peer.credit.max(MAX_IO)) {
                let Submission { link, seq, request, .. } = submission;
                peer.send(link, class, &Frame::Request { seq, request });
            }
            while let Some(Fragment { link, frame, range, marker }) = peer.path.pop(now) {
                let Outgoing { encoded, background, answers } = frame;
                let credit = flow::credit(self.budget, busy_peers, now < peer.busy_until);
                let credit = u32::try_from(credit).unwrap_or(u32::MAX);
                let last = range.end == encoded.payload.as_ref().map_or(0, Buf::len);
                let signals = Signals { marker, background, interactive, credit };
                send(link as u32, encoded.fragment(range, signals), answers && last);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.peers.values().filter_map(|peer| peer.path.deadline()).min()
    }
}
