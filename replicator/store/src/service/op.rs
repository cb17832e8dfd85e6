//! How far a request has got that could not be answered at once.

use types::{Buf, SnapshotId, Tag};
use wire::WireError;

use super::gather::{Hashes, ReadData};
use crate::format::crcs::BlockCrcs;
use crate::format::layout::ReplicaIndex;
use crate::pool::RecordSeq;

#[derive(Debug)]
pub(super) enum OpKind {
    Write {
        offset: u64,
        data: Buf,
        crcs: BlockCrcs,
        tag: Tag,
    },
    /// Discard and write-zeroes.
    Zeroes {
        offset: u64,
        len: u64,
        tag: Tag,
    },
    /// Tags that wait for their record.
    Mark {
        offset: u64,
        len: u64,
        tag: Tag,
    },
    Read {
        offset: u64,
        data: ReadData,
    },
    Hash {
        offset: u64,
        hashes: Hashes,
    },
    Snapshot {
        snapshot: SnapshotId,
        size: u64,
        /// How many writes of the replica had come before it.
        mutations: u64,
    },
    Flush,
    SealEra {
        tag: Tag,
    },
    Close,
}

impl OpKind {
    /// Whether it may change what the head holds.
    pub(super) fn mutates(&self) -> bool {
        matches!(self, Self::Write { .. } | Self::Zeroes { .. })
    }
}

#[derive(Debug)]
pub(super) struct Op {
    replica: ReplicaIndex,
    kind: OpKind,
    io: u32,
    record: RecordSeq,
    error: Option<WireError>,
}

impl Op {
    pub(super) fn new(replica: ReplicaIndex, kind: OpKind) -> Self {
        Self { replica, kind, io: 0, record: RecordSeq::NONE, error: None }
    }

    pub(super) fn replica(&self) -> ReplicaIndex {
        self.replica
    }

    pub(super) fn kind(&self) -> &OpKind {
        &self.kind
    }

    pub(super) fn kind_mut(&mut self) -> &mut OpKind {
        &mut self.kind
    }

    /// Disk operations in flight.
    pub(super) fn io(&self) -> u32 {
        self.io
    }

    pub(super) fn io_began(&mut self, count: u32) {
        self.io += count;
    }

    pub(super) fn io_ended(&mut self) {
        self.io -= 1;
    }

    /// It is not answered before this record is written (or durable, for some kinds).
    pub(super) fn record(&self) -> RecordSeq {
        self.record
    }

    pub(super) fn answer_after(&mut self, record: RecordSeq) {
        self.record = record;
    }

    /// What the answer will be instead of success.
    pub(super) fn error(&self) -> Option<&WireError> {
        self.error.as_ref()
    }

    /// The first error counts.
    pub(super) fn fail(&mut self, error: WireError) {
        self.error.get_or_insert(error);
    }
}
