//! All that an event loop asks of its host: the time, disk I/O and sockets.

mod op;
mod uring;

pub use op::{Completion, Fd, Op, Token, UblkCommand};
pub use uring::Uring;

use std::io;
use std::net::SocketAddr;
use types::{Buf, Instant};

/// The I/O of one thread, implemented by [`Uring`] and by the simulator. No method blocks. The owner of
/// the ring waits for the completions, which come in any order.
pub trait Ring {
    /// The host's monotonic time, which keeps counting during suspend (R8).
    fn now(&self) -> Instant;

    /// Queues `op`, which starts before the thread next sleeps. The queue has no bound of its own.
    fn submit(&mut self, token: Token, op: Op);

    /// Requests cancellation of every in-flight operation with `token`. Each still completes
    /// exactly once: with ECANCELED, or normally if it was too late (file I/O that has reached the
    /// disk cannot be cancelled).
    fn cancel(&mut self, token: Token);

    /// An unconnected socket for [`Op::Connect`].
    fn tcp_socket(&mut self, peer: &SocketAddr) -> io::Result<Fd>;

    /// Sends as much as a connected socket accepts without blocking, and removes it from `bufs`. The
    /// caller passes the rest to [`Op::Send`], which also reports any error.
    fn send_at_once(&mut self, socket: &Fd, bufs: &mut Vec<Buf>);

    /// Shuts down both directions of a socket, which ends a receive or a send in flight.
    fn shut_down(&mut self, socket: &Fd);

    /// Whether the peer has shut down both directions of a connected socket. Data that it sent earlier
    /// may still be unread.
    fn is_shut_down(&self, socket: &Fd) -> bool;
}
