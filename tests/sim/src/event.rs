//! The events of the simulation's queue.

use crate::clock::Time;
use crate::net::ConnId;
use crate::threads::ThreadId;

/// A scheduled event. An event for a daemon carries the daemon's run, and is ignored after a
/// restart.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Event {
    /// A disk operation completes.
    Disk { thread: ThreadId, run: u64, io: u64 },
    /// A timer of a data thread.
    Data { thread: ThreadId, run: u64 },
    /// The metadata thread drains its queue.
    Meta { node: usize, run: u64 },
    /// Raft's tick.
    Tick { node: usize, run: u64 },
    /// A timer of the control plane.
    Control { node: usize, run: u64 },
    /// A timer of the operator's calls.
    OperatorCalls,
    /// A connection has something to deliver from this side.
    Conn { conn: ConnId, side: usize },
    /// A connection times out on this side, unless the path has recovered.
    ConnTimeout { conn: ConnId, side: usize, since: Time },
    /// A Raft message arrives.
    Raft { to: usize, message: Vec<u8> },
    /// A gRPC request or response arrives at a node, or at the operator.
    Call { to: Option<usize>, number: u64 },
    /// A daemon starts.
    Start { node: usize, run: u64 },
    /// A frozen daemon resumes.
    Thaw { node: usize },
    /// A fault begins.
    Fault { index: usize },
    /// A fault ends.
    Heal { index: usize },
    /// A client submits its next requests.
    Client { client: usize },
    /// Kubernetes reconciles the pod of a volume.
    Volume { volume: usize },
    /// The operator reconciles the cluster.
    Operator,
}
