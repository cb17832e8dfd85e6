//! The path from an engine or sealer on this node to one replica, local or remote.

use crate::context::Context;
use crate::net::Connections;
use store::SessionId;
use wire::{Frame, Request};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Link {
    /// A session with this node's store.
    Local(SessionId),
    /// A connection to another node, by its owner number.
    Remote(u32),
}

impl Link {
    pub(crate) fn send(self, cx: &mut Context, net: &mut Connections, seq: u64, request: Request) {
        match self {
            Self::Local(session) => cx.request(session, seq, request),
            Self::Remote(owner) => net.send(owner, &Frame::Request { seq, request }),
        }
    }

    /// Closes the link. Requests that were already sent are still delivered.
    pub(crate) fn close(self, cx: &mut Context, net: &mut Connections) {
        match self {
            Self::Local(session) => cx.close_session(session),
            Self::Remote(owner) => net.drain(cx, owner),
        }
    }
}
