//! The simulated network: directed paths between nodes that can be slow, lossy or cut, and
//! connections over them.
//!
//! A connection models TCP: bytes arrive once and in order, or the connection breaks. On
//! a cut path they are queued, and arrive late if it heals before the connection times out. Raft
//! messages and calls are individual messages instead (see `World::send_raft`).

use crate::clock::{MS, SEC, Time, US};
use crate::rng::Rng;
use std::collections::{BTreeMap, VecDeque};
use types::Buf;

/// Number of a connection.
pub type ConnId = u64;

/// A connection times out after this long without a reply (TCP_USER_TIMEOUT).
pub const USER_TIMEOUT: Time = 10 * SEC;

/// Bytes that fit into a packet of any MTU.
const SMALL_PACKET: usize = 1400;

/// What travels on a connection.
#[derive(Clone, Debug)]
pub enum Item {
    /// Requests the connection.
    Syn { port: u16 },
    /// Accepts the connection.
    SynAck,
    /// The bytes of one send. If it `is_awaited`, that send completes when they arrive.
    Bytes { bufs: Vec<Buf>, is_awaited: bool },
    /// The sender closed the connection cleanly.
    Fin,
    /// The connection is broken, or the sender has no such socket.
    Reset,
}

impl Item {
    /// Its payload, in bytes.
    pub(crate) fn len(&self) -> usize {
        let Self::Bytes { bufs, .. } = self else { return 0 };
        bufs.iter().map(Buf::len).sum()
    }
}

/// One end of a connection.
#[derive(Debug, Default)]
pub struct End {
    /// Index of the node.
    pub node: usize,
    /// Run of its process.
    pub run: u64,
    /// Not closed by this end, and established.
    pub open: bool,
    /// Items in transit to the other end, with their arrival times.
    queue: VecDeque<(Time, Item)>,
    /// The arrival time of the last item. Later items cannot overtake it.
    last: Time,
    /// A delivery is scheduled.
    pumped: bool,
}

/// A TCP connection.
#[derive(Debug)]
pub struct Conn {
    /// Initiator first.
    pub ends: [End; 2],
}

/// The directed path from one node to another.
#[derive(Clone, Copy, Debug, Default)]
pub struct Path {
    /// Number of active faults that cut all traffic.
    pub cuts: u32,
    /// Number of active faults that cut only data connections.
    pub data_cuts: u32,
    /// Number of active faults that cut only Raft messages and calls.
    pub control_cuts: u32,
    /// Added to every latency.
    pub slow: Time,
    /// The rate in Mbit/s, or 0 if it is unlimited.
    pub mbit: u64,
    /// When the frames that are queued at that rate will have been sent.
    busy_until: Time,
    /// Whether a large frame blocks its connection, as with mismatched MTUs.
    pub drops_large: bool,
    /// Message loss in percent.
    pub loss: u64,
    /// When the path was last cut or healed.
    pub since: Time,
}

/// All paths and connections of a cluster.
pub struct Net {
    nodes: usize,
    paths: Vec<Path>,
    /// Connections with an open end or with items in transit.
    pub conns: BTreeMap<ConnId, Conn>,
    next: ConnId,
    rng: Rng,
    /// Maximum latency of a healthy path, without spikes.
    base: Time,
}

impl Net {
    /// `nodes` nodes, all connected.
    #[must_use]
    pub fn new(nodes: usize, mut rng: Rng) -> Self {
        let base = rng.between(50, 400) * US;
        Self {
            nodes,
            paths: vec![Path::default(); nodes * nodes],
            conns: BTreeMap::new(),
            next: 0,
            rng,
            base,
        }
    }

    #[must_use]
    pub fn path(&self, from: usize, to: usize) -> &Path {
        &self.paths[from * self.nodes + to]
    }

    pub fn path_mut(&mut self, from: usize, to: usize) -> &mut Path {
        &mut self.paths[from * self.nodes + to]
    }

    /// Whether the path is cut for data connections.
    #[must_use]
    pub fn data_cut(&self, from: usize, to: usize) -> bool {
        let path = self.path(from, to);
        path.cuts + path.data_cuts > 0
    }

    /// Whether the path is cut for Raft messages and calls.
    #[must_use]
    pub fn control_cut(&self, from: usize, to: usize) -> bool {
        let path = self.path(from, to);
        path.cuts + path.control_cuts > 0
    }

    /// Latency of one message.
    pub fn latency(&mut self, from: usize, to: usize) -> Time {
        let slow = self.path(from, to).slow;
        let base = 20 * US + self.rng.below(self.base);
        let spike = if self.rng.one_in(200) { self.rng.below(20 * MS) } else { 0 };
        let slow = if slow > 0 { slow / 2 + self.rng.below(slow) } else { 0 };
        base + spike + slow
    }

    /// When a single message arrives; `None` if it is lost.
    pub fn message(&mut self, now: Time, from: usize, to: usize) -> Option<Time> {
        if self.control_cut(from, to) || self.rng.below(100) < self.path(from, to).loss {
            return None;
        }
        Some(now + self.latency(from, to))
    }

    /// The network's random number stream.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// A new connection from this `run` of node `from`. Its first item is [`Item::Syn`].
    pub fn connect(&mut self, from: usize, run: u64, to: usize) -> ConnId {
        self.next += 1;
        let initiator = End { node: from, run, open: true, ..End::default() };
        self.conns
            .insert(self.next, Conn { ends: [initiator, End { node: to, ..End::default() }] });
        self.next
    }

    /// Opens the far end of a connection, for this `run` of its node.
    pub fn accept(&mut self, id: ConnId, run: u64) {
        if let Some(Conn { ends: [_, end] }) = self.conns.get_mut(&id) {
            end.run = run;
            end.open = true;
        }
    }

    /// Queues `item` from end `side`; returns when to call [`Self::deliver`], if that is not
    /// scheduled yet.
    pub fn send(&mut self, now: Time, id: ConnId, side: usize, item: Item) -> Option<Time> {
        let conn = self.conns.get(&id)?;
        let from = conn.ends[side].node;
        let to = conn.ends[1 - side].node;
        let path = self.path_mut(from, to);
        path.busy_until = path.busy_until.max(now)
            + (item.len() as u64 * 8 * US).checked_div(path.mbit).unwrap_or(0);
        // By the time that a blocked frame gets through, the engine has closed the connection.
        let blocked = if path.drops_large && item.len() > SMALL_PACKET { 4 * SEC } else { 0 };
        let mut due = path.busy_until + blocked + self.latency(from, to);
        if self.path(from, to).loss > 0 && self.rng.below(100) < self.path(from, to).loss {
            // TCP sends it again.
            due += 200 * MS;
        }
        let end = &mut self.conns.get_mut(&id)?.ends[side];
        due = due.max(end.last);
        end.last = due;
        end.queue.push_back((due, item));
        if end.pumped {
            return None;
        }
        end.pumped = true;
        Some(due)
    }

    /// The next item from end `side` that is due, and when to call again.
    pub fn deliver(&mut self, now: Time, id: ConnId, side: usize) -> (Option<Item>, Option<Time>) {
        let Some(conn) = self.conns.get(&id) else { return (None, None) };
        let cut = self.data_cut(conn.ends[side].node, conn.ends[1 - side].node);
        let Some(end) = self.conns.get_mut(&id).map(|conn| &mut conn.ends[side]) else {
            return (None, None);
        };
        end.pumped = false;
        if cut {
            // It waits until the link is healed.
            return (None, None);
        }
        let item = match end.queue.front() {
            Some((due, _)) if *due <= now => end.queue.pop_front().map(|(_, item)| item),
            _ => None,
        };
        let next = end.queue.front().map(|(due, _)| (*due).max(now));
        end.pumped = next.is_some();
        (item, next)
    }

    /// Called when a path is healed: each connection retransmits its queued items after its own
    /// backoff. Returns the arguments for [`Self::deliver`].
    pub fn resume(&mut self, now: Time, from: usize, to: usize) -> Vec<(Time, ConnId, usize)> {
        let cut_for = now - self.path(from, to).since.min(now);
        let mut due = Vec::new();
        for (id, conn) in &mut self.conns {
            for side in 0..2 {
                let fits = conn.ends[side].node == from && conn.ends[1 - side].node == to;
                let end = &mut conn.ends[side];
                if fits && !end.queue.is_empty() && !end.pumped {
                    end.pumped = true;
                    let backoff = self.rng.below((2 * cut_for).min(3 * SEC) + 1);
                    end.last = end.last.max(now + backoff);
                    due.push((now + backoff, *id, side));
                }
            }
        }
        due
    }

    /// Drops the items in transit from end `side`.
    pub fn clear(&mut self, id: ConnId, side: usize) {
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.ends[side].queue.clear();
        }
    }

    /// Removes the connection if both ends are closed and nothing is in transit.
    pub fn forget_if_over(&mut self, id: ConnId) {
        let over = |end: &End| !end.open && end.queue.is_empty();
        if self.conns.get(&id).is_some_and(|conn| conn.ends.iter().all(over)) {
            self.conns.remove(&id);
        }
    }

    /// Connections between two nodes, in either direction.
    #[must_use]
    pub fn between(&self, a: usize, b: usize) -> Vec<ConnId> {
        let fits = |conn: &Conn| {
            let x = conn.ends[0].node;
            let y = conn.ends[1].node;
            (x, y) == (a, b) || (x, y) == (b, a)
        };
        self.conns.iter().filter(|(_, conn)| fits(conn)).map(|(id, _)| *id).collect()
    }

    /// Connections with an open end of this run of a node, and which end it is.
    #[must_use]
    pub fn of(&self, node: usize, run: u64) -> Vec<(ConnId, usize)> {
        let mut found = Vec::new();
        for (id, conn) in &self.conns {
            for (side, end) in conn.ends.iter().enumerate() {
                if end.node == node && end.run == run && end.open {
                    found.push((*id, side));
                }
            }
        }
        found
    }
}
