//! From the first word of another node to its session, or to its refusal.

use super::command::DataEvent;
use super::conn::Purpose;
use super::grants::Verdict;
use super::refusals::Refusal;
use super::thread::{Owner, Thread};
use core::fmt::Display;
use tracing::info;
use wire::{Frame, Hello, Reply, Request, WireError};

impl Thread {
    pub(super) fn greeted(&mut self, owner: u32, hello: Hello) {
        let Some(Owner::Conn(conn)) = self.owners.get(&owner) else { return };
        if hello.to != self.node {
            let reason = format!("this is node {}, not {}", self.node, hello.to);
            info!(replica = %hello.replica, reason, "refused a session");
            return self.turn_away(owner, WireError::Refused { reason });
        }
        if !conn.may_say(&hello) || !self.gate.admits(conn) {
            let node = hello.process.node;
            let reason =
                format!("this certificate is not that of node {node}, or that was removed");
            self.note_refusal(Some(owner), Refusal::Certificate, &reason);
            return self.turn_away(owner, WireError::Refused { reason });
        }
        let verdict = self.gate.judge(&hello);
        if !verdict.is_final() {
            self.tell(DataEvent::Unconfirmed { connection: owner, hello: hello.clone() });
        }
        self.judged(owner, hello, verdict);
    }

    /// Carries out the first verdict on a connection's `hello`, or a later one.
    pub(super) fn judged(&mut self, owner: u32, hello: Hello, verdict: Verdict) {
        let seal = self.gate.release(owner);
        match verdict {
            Verdict::Hold => self.gate.hold(owner),
            Verdict::Admit | Verdict::AdmitForNow => self.admit(owner, hello, seal),
            Verdict::Superseded(sealed) => self.turn_away(owner, WireError::Fenced { sealed }),
            Verdict::NotGranted => {
                let Hello { epoch, volume, process, .. } = hello;
                let reason = format!(
                    "epoch {epoch} of volume {volume} was not granted to node {}",
                    process.node
                );
                self.note_refusal(Some(owner), Refusal::Epoch, &reason);
                self.turn_away(owner, WireError::Refused { reason });
            }
        }
    }

    /// Opens its session unless it has or had one; `seal` numbers the request that came while it was held.
    fn admit(&mut self, owner: u32, hello: Hello, seal: Option<u64>) {
        let Some(Purpose::Inbound(None)) = self.live_purpose(owner) else { return };
        let session = self.open_inbound(owner, hello);
        if let Some(seq) = seal {
            self.request(session, seq, Request::Seal);
        }
    }

    fn turn_away(&mut self, owner: u32, error: WireError) {
        let Some(Purpose::Inbound(session)) = self.live_purpose(owner) else { return };
        if let Some(session) = session {
            self.end_session(session);
        }
        self.push_frame(owner, &Frame::Reply { seq: 0, reply: Reply::Failed(error) });
        self.close_conn(owner, true);
    }

    fn live_purpose(&self, owner: u32) -> Option<Purpose> {
        let Owner::Conn(conn) = self.owners.get(&owner)? else { return None };
        (!conn.is_closed() && !conn.is_draining()).then_some(conn.purpose)
    }

    /// Tells people, unless they have just been told of the like.
    pub(super) fn note_refusal(&mut self, owner: Option<u32>, kind: Refusal, reason: impl Display) {
        let Some(untold) = self.gate.refusals.count(kind, self.now) else { return };
        let peer = match owner.and_then(|owner| self.owners.get(&owner)) {
            Some(Owner::Conn(conn)) => conn.peer_address(),
            _ => None,
        };
        self.tell(DataEvent::Refused { peer, reason: reason.to_string(), untold });
    }
}
