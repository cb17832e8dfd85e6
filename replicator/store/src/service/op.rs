//! The progress of a request that could not be answered immediately.

use types::{Buf, EraStamp, SnapshotId};
use wire::{Block, WireError};

use super::gather::{Hashes, ReadData};
use crate::format::crcs::BlockCrcs;
use crate::format::layout::ReplicaIndex;
use crate::pool::RecordSeq;

#[derive(Debug)]
pub(super) enum OpKind {
    Write {
        offset: u64,
        content: Content,
        stamp: EraStamp,
        /// See [`wire::Durability::Durable`].
        is_durable: bool,
    },
    /// Discard and write-zeroes.
    Zeroes {
        offset: u64,
        len: u64,
        stamp: EraStamp,
        /// It stands for a durable write of zeros.
        is_durable: bool,
    },
    /// Write-intent records that are not durable yet.
    MarkIntent {
        offset: u64,
        len: u64,
        stamp: EraStamp,
    },
    /// An ISR mark or a revert whose record is not durable yet, or the preparation of a snapshot. It is
    /// answered when it is woken.
    Record,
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
        /// The replica's mutation count when the request arrived.
        mutations: u64,
    },
    Check(Check),
    Repair(Repair),
    Flush,
    CloseEra {
        stamp: EraStamp,
        /// The first unverified region that has yet to move on to the next era.
        unverified: Option<u32>,
    },
    Close,
}

/// The fields of [`wire::Request::Check`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    pub(super) snapshot: Option<SnapshotId>,
    pub(super) base: Option<SnapshotId>,
    pub(super) offset: u64,
    pub(super) len: u64,
    pub(super) trust: bool,
}

/// A check in progress.
#[derive(Debug)]
pub(super) struct Check {
    pub(super) scope: Scope,
    /// Empty if all are shared.
    pub(super) blocks: Vec<Block>,
}

/// A repair in progress.
#[derive(Clone, Debug)]
pub(super) struct Repair {
    pub(super) snapshot: Option<SnapshotId>,
    pub(super) offset: u64,
    pub(super) replacement: Replacement,
    /// The pool offset of the block, once it is being read.
    pub(super) stored: Option<u64>,
}

/// What a repair has got from another replica.
#[derive(Clone, Debug)]
pub(super) enum Replacement {
    Data(Buf),
    Checksum(u32),
}

/// What a write stores.
#[derive(Clone, Debug)]
pub(super) enum Content {
    Data(Buf, BlockCrcs),
    /// The marker of one lost block.
    Lost,
}

impl Content {
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Data(data, _) => data.len() as u64,
            Self::Lost => types::BLOCK,
        }
    }
}

impl OpKind {
    /// Whether the request may change the head's data at this byte offset.
    pub(super) fn changes(&self, at: u64) -> bool {
        match self {
            Self::Write { offset, content, .. } => {
                (*offset..offset + content.bytes()).contains(&at)
            }
            Self::Zeroes { offset, len, .. } => (*offset..offset + len).contains(&at),
            _ => false,
        }
    }

    pub(super) fn is_durable_write(&self) -> bool {
        matches!(self, Self::Write { is_durable: true, .. } | Self::Zeroes { is_durable: true, .. })
    }

    /// Whether the request may access extents that its replica shares with others.
    pub(super) fn uses_shared_extents(&self) -> bool {
        matches!(self, Self::Read { .. } | Self::Hash { .. } | Self::Check(_) | Self::Repair(_))
    }

    /// Whether the request may change the head's data.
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
    /// It has changed the head's data, and only a sync makes that durable.
    needs_sync: bool,
}

impl Op {
    pub(super) fn new(replica: ReplicaIndex, kind: OpKind) -> Self {
        Self { replica, kind, io: 0, record: RecordSeq::NONE, error: None, needs_sync: false }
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

    /// The record that must be written (for some kinds, durable) before the reply.
    pub(super) fn record(&self) -> RecordSeq {
        self.record
    }

    pub(super) fn answer_after(&mut self, record: RecordSeq) {
        self.record = record;
    }

    pub(super) fn needs_sync(&self) -> bool {
        self.needs_sync
    }

    pub(super) fn set_needs_sync(&mut self, needs_sync: bool) {
        self.needs_sync = needs_sync;
    }

    /// Turns a write whose disk writes have ended into a flush.
    pub(super) fn become_flush(&mut self) {
        self.kind = OpKind::Flush;
        self.needs_sync = false;
    }

    /// The error to reply with, if any.
    pub(super) fn error(&self) -> Option<&WireError> {
        self.error.as_ref()
    }

    /// Records an error. Only the first one is kept.
    pub(super) fn fail(&mut self, error: WireError) {
        self.error.get_or_insert(error);
    }
}
