//! Seals replicas without an engine, to fence the engine of a node that is down (R7).

use crate::command::{Answer, DataError};
use crate::context::{Context, SessionClient};
use crate::link::Link;
use crate::net::{Connections, Purpose};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use types::{Instant, ReplicaId};
use wire::{Hello, Reply, Request, Role, SealInfo, WireError};

/// Covers the time to connect and one lease, which the replica waits out before it replies (R3).
const SEAL_TIMEOUT: Duration = Duration::from_secs(6);

struct PendingSeal {
    replica: ReplicaId,
    link: Link,
    deadline: Instant,
    answer: Answer<SealInfo>,
}

/// The seal requests in flight.
#[derive(Default)]
pub(crate) struct Sealers {
    pending: BTreeMap<u64, PendingSeal>,
    last_id: u64,
}

impl Sealers {
    /// Sends a seal request to the node at `address`, or to a pool of this node if that is `None`.
    pub(crate) fn start(
        &mut self,
        cx: &mut Context,
        net: &mut Connections,
        hello: Hello,
        address: Option<SocketAddr>,
        answer: Answer<SealInfo>,
    ) {
        self.last_id += 1;
        let id = self.last_id;
        let replica = hello.replica;
        let hello = Hello { role: Role::Sealer, ..hello };
        let link = match address.or_else(|| cx.sibling(&hello)) {
            None => Some(Link::Local(cx.open_session(SessionClient::Sealer(id), hello))),
            Some(address) => net.connect(cx, address, hello, Purpose::Sealer(id)).map(Link::Remote),
        };
        let Some(link) = link else {
            let _ = answer.send(Err(DataError::Unreachable(replica)));
            return;
        };
        link.send(cx, net, 1, Request::Seal, false);
        let deadline = cx.now().after(SEAL_TIMEOUT);
        self.pending.insert(id, PendingSeal { replica, link, deadline, answer });
    }

    /// Completes a seal with the replica's reply. `None` means that no reply will come.
    pub(crate) fn finish(
        &mut self,
        cx: &mut Context,
        net: &mut Connections,
        id: u64,
        reply: Option<Reply>,
    ) {
        let Some(seal) = self.pending.remove(&id) else { return };
        let _ = seal.answer.send(match reply {
            Some(Reply::Sealed(info)) => Ok(info),
            Some(Reply::Failed(error)) => Err(DataError::Replica(error)),
            Some(_) => Err(DataError::Replica(WireError::Invalid {
                reason: "unexpected reply to a seal request".into(),
            })),
            None => Err(DataError::Unreachable(seal.replica)),
        });
        seal.link.close(cx, net);
    }

    /// Fails the seals that have timed out.
    pub(crate) fn tick(&mut self, cx: &mut Context, net: &mut Connections) {
        if self.pending.is_empty() {
            return;
        }
        let expired = self.pending.iter().filter(|(_, seal)| seal.deadline <= cx.now());
        for id in expired.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.finish(cx, net, id, None);
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.pending.values().map(|seal| seal.deadline).min()
    }
}
