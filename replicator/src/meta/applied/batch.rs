//! Encodes the applied state as key-value records, grouped into atomic batches.

use crate::meta::wal::Identity;
use metadata::{Changed, Membership, State};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{NodeId, SnapshotId, VolumeId};

pub(super) const HEADER_KEY: &[u8] = b"h";

/// The parts of the state that have no record of their own. Written with each batch; the database
/// sets `identity`, `records` and `digest`.
#[derive(Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) identity: Identity,
    pub(super) version: metadata::ClusterVersion,
    pub(super) applied: u64,
    pub(super) applied_term: u64,
    pub(super) lineage: metadata::Lineage,
    pub(super) membership: Membership,
    pub(super) removed_nodes: BTreeSet<NodeId>,
    pub(super) last_event: u64,
    pub(super) records: u64,
    pub(super) digest: u64,
    #[serde(default, skip_serializing_if = "metadata::Timeline::is_empty")]
    pub(super) timeline: metadata::Timeline,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) failure_timeout: Option<types::FailureTimeout>,
}

/// Changes that lead from one state to a later one.
pub(super) struct Batch {
    /// Replaces all existing records.
    pub(super) all: bool,
    /// By key; `None` deletes the record.
    pub(super) records: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    pub(super) header: Header,
}

impl Batch {
    pub(super) fn new(
        identity: Identity,
        state: &State,
        changed: &BTreeSet<Changed>,
    ) -> Result<Self, metadata::CodecError> {
        let record = |changed: &Changed| Ok((key(*changed), value(state, *changed)?));
        let header = Header {
            identity,
            version: state.version,
            applied: state.applied,
            applied_term: state.applied_term,
            lineage: state.lineage.clone(),
            membership: state.membership.clone(),
            removed_nodes: state.removed_nodes.clone(),
            last_event: state.last_event,
            records: 0,
            digest: 0,
            timeline: state.timeline.clone(),
            failure_timeout: state.failure_timeout,
        };
        Ok(Self {
            all: false,
            records: changed.iter().map(record).collect::<Result<_, metadata::CodecError>>()?,
            header,
        })
    }

    /// A batch that replaces everything with `state`.
    pub(super) fn whole(identity: Identity, state: &State) -> Result<Self, metadata::CodecError> {
        let nodes = state.nodes.keys().map(|node| Changed::Node(*node));
        let volumes = state.volumes.keys().map(|volume| Changed::Volume(*volume));
        let snapshots = state.snapshots.keys().map(|snapshot| Changed::Snapshot(*snapshot));
        let events = state.events.keys().map(|event| Changed::Event(*event));
        let keys = state.keys.keys().map(|volume| Changed::Key(*volume));
        let all = nodes.chain(volumes).chain(snapshots).chain(events).chain(keys).collect();
        Ok(Self { all: true, ..Self::new(identity, state, &all)? })
    }

    /// Merges a later batch into this one.
    pub(super) fn then(mut self, later: Self) -> Self {
        if later.all {
            return later;
        }
        self.records.extend(later.records);
        Self { header: later.header, ..self }
    }
}

pub(super) fn key(changed: Changed) -> Vec<u8> {
    match changed {
        Changed::Node(NodeId(node)) => [b"n".as_slice(), &node.to_be_bytes()].concat(),
        Changed::Volume(VolumeId(volume)) => [b"v".as_slice(), volume.as_bytes()].concat(),
        Changed::Snapshot(SnapshotId(snapshot)) => [b"s".as_slice(), snapshot.as_bytes()].concat(),
        Changed::Key(VolumeId(volume)) => [b"k".as_slice(), volume.as_bytes()].concat(),
        Changed::Event(sequence) => [b"e".as_slice(), &sequence.to_be_bytes()].concat(),
    }
}

/// Value of a record; `None` if the state has none.
fn value(state: &State, changed: Changed) -> Result<Option<Vec<u8>>, metadata::CodecError> {
    match changed {
        Changed::Node(node) => state.nodes.get(&node).map(metadata::encode).transpose(),
        Changed::Volume(volume) => state.volumes.get(&volume).map(metadata::encode).transpose(),
        Changed::Snapshot(snapshot) => {
            state.snapshots.get(&snapshot).map(metadata::encode).transpose()
        }
        // Store only that a key exists, because sled may retain replaced values indefinitely.
        Changed::Key(volume) => {
            state.keys.get(&volume).map(|_| metadata::encode(&volume)).transpose()
        }
        Changed::Event(event) => state.events.get(&event).map(metadata::encode).transpose(),
    }
}
