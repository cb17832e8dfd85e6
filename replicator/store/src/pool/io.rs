//! Tracks in-flight disk operations and their purpose.

use types::Buf;

use crate::api::{IoId, Output};
use crate::format::crcs::BlockCrcs;
use crate::format::layout::{LogicalBlock, LogicalExtent, PhysicalExtent, ReplicaIndex};
use crate::slab::{Key, Slab};

/// The errno substituted for a result that violates the contract of [`crate::IoResult`].
pub(crate) const EIO: i32 = 5;

/// A logical extent of a replica's head.
pub(crate) type HeadExtent = (ReplicaIndex, LogicalExtent);

/// A block of a replica's head.
pub(super) type HeadBlock = (ReplicaIndex, LogicalBlock);

/// A read of data for a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct DataRead {
    pub(super) op: Key,
    /// The offset within the request, in bytes.
    pub(super) at: u32,
    /// Pool offset and length in bytes.
    pub(super) span: (u64, u64),
    /// The checksum table's clock when the read was submitted.
    pub(super) began: u64,
    /// The number of retries left.
    pub(super) retries: u32,
}

/// A disk operation in flight.
#[derive(Debug)]
pub(super) enum Io {
    /// A data write to pool `offset`. `of` is the replica and the volume offset.
    Write {
        op: Key,
        offset: u64,
        crcs: BlockCrcs,
        of: (ReplicaIndex, u64),
    },
    Read(DataRead),
    MergeRead {
        extent: HeadExtent,
        from: PhysicalExtent,
        len: u64,
    },
    MergeWrite {
        extent: HeadExtent,
        to: PhysicalExtent,
    },
    Log,
    Sync,
    Zero {
        first: PhysicalExtent,
        count: u32,
        by_write: bool,
    },
    Page,
    Checkpoint,
    Superblock,
    Catalog {
        copy: u64,
    },
}

/// All disk operations are created here, and are tracked until they complete.
#[derive(Debug, Default)]
pub(super) struct InFlight(Slab<Io>);

impl InFlight {
    fn begin(&mut self, io: Io) -> IoId {
        IoId(self.0.insert(io).0)
    }

    pub(super) fn read(&mut self, io: Io, (offset, len): (u64, u64)) -> Output {
        Output::Read { id: self.begin(io), offset, len: len as u32 }
    }

    pub(super) fn write(&mut self, io: Io, offset: u64, data: Buf) -> Output {
        Output::Write { id: self.begin(io), offset, data, durable: false }
    }

    pub(super) fn write_durably(&mut self, io: Io, offset: u64, data: Buf) -> Output {
        Output::Write { id: self.begin(io), offset, data, durable: true }
    }

    pub(super) fn zero(&mut self, io: Io, offset: u64, len: u64) -> Output {
        Output::Zero { id: self.begin(io), offset, len }
    }

    pub(super) fn sync(&mut self) -> Output {
        Output::Sync { id: self.begin(Io::Sync) }
    }

    /// Removes a completed operation and returns its purpose.
    pub(super) fn end(&mut self, id: IoId) -> Option<Io> {
        self.0.remove(Key(id.0))
    }

    /// Whether a data write to pool offset `at` is in flight.
    pub(super) fn is_writing(&self, at: u64) -> bool {
        self.0.iter().any(|(_, io)| match io {
            Io::Write { offset, crcs, .. } => (*offset..*offset + crcs.bytes()).contains(&at),
            _ => false,
        })
    }
}
