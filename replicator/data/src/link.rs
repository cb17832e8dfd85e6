//! The path from an engine or sealer on this node to one replica, local or remote.

use crate::context::Context;
use crate::net::Connections;
use store::SessionId;
use wire::Request;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Link {
    /// A session with this node's store.
    Local(SessionId),
    /// A connection to another node, by its owner number.
    Remote(u32),
}

impl Link {
    pub(crate) fn send(
        self,
        cx: &mut Context,
        net: &mut Connections,
        seq: u64,
        request: Request,
        background: bool,
    ) {
        match self {
            Self::Local(session) => cx.request(session, seq, request, background),
            Self::Remote(owner) => net.request(owner, seq, request, background),
        }
    }

    /// Closes the link. Requests that still wait for their turn are dropped; the others are delivered.
    pub(crate) fn close(self, cx: &mut Context, net: &mut Connections) {
        match self {
            Self::Local(session) => cx.close_session(session),
            Self::Remote(owner) => net.drain(cx, owner),
        }
    }
}
