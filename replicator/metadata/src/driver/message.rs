//! Encodes and decodes raft-rs' messages and entries, which use an older version of prost. Outside
//! the driver they are opaque bytes.

use crate::state::Membership;
use crate::storage::LogEntry;
use raft::prelude::{ConfChange, ConfState, Entry, Message, MessageType};
use raft_prost::Message as _;
use types::NodeId;

pub(super) fn encode_message(message: &Message) -> Vec<u8> {
    message.encode_to_vec()
}

/// Decodes a message from another member. Returns `None` if it is malformed or of a type that peers
/// must not send.
pub(super) fn decode_message(bytes: &[u8]) -> Option<Message> {
    let message = Message::decode(bytes).ok()?;
    MessageType::from_i32(message.msg_type)?;
    // Proposals and reads arrive through the control API; Raft never forwards them.
    let forwarded = matches!(
        message.get_msg_type(),
        MessageType::MsgPropose
            | MessageType::MsgReadIndex
            | MessageType::MsgReadIndexResp
            | MessageType::MsgUnreachable
            | MessageType::MsgSnapStatus
    );
    (message.from != 0 && !forwarded).then_some(message)
}

/// The sender named in a Raft message. Returns `None` if the driver would drop the message, or if
/// it is a leadership transfer, whose `from` field names the successor instead.
#[must_use]
pub fn sender_of(bytes: &[u8]) -> Option<types::NodeId> {
    let message = decode_message(bytes)?;
    (message.get_msg_type() != MessageType::MsgTransferLeader)
        .then_some(types::NodeId(message.from))
}

pub(super) fn encode_entry(entry: &Entry) -> LogEntry {
    LogEntry { index: entry.index, term: entry.term, bytes: entry.encode_to_vec() }
}

pub(super) fn decode_entry(entry: &LogEntry) -> Option<Entry> {
    let decoded = Entry::decode(entry.bytes.as_slice()).ok()?;
    (decoded.index == entry.index && decoded.term == entry.term).then_some(decoded)
}

pub(super) fn decode_conf_change(bytes: &[u8]) -> Option<ConfChange> {
    ConfChange::decode(bytes).ok()
}

pub(super) fn conf_state(membership: &Membership) -> ConfState {
    let ids = |set: &std::collections::BTreeSet<NodeId>| -> Vec<u64> {
        set.iter().map(|node| node.0).collect()
    };
    ConfState::from((ids(&membership.voters), ids(&membership.learners)))
}

pub(super) fn membership(conf: &ConfState) -> Membership {
    Membership {
        voters: conf.voters.iter().copied().map(NodeId).collect(),
        learners: conf.learners.iter().copied().map(NodeId).collect(),
    }
}
