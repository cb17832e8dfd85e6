//! Disk operations in flight, and what each is for.

use types::Buf;

use crate::api::{IoId, Output};
use crate::format::crcs::BlockCrcs;
use crate::format::layout::{ReplicaIndex, Slot, VBlock, VSlot};
use crate::slab::{Key, Slab};

/// What a disk answers that broke the contract of [`crate::IoResult`].
pub(crate) const EIO: i32 = 5;

/// A piece of a replica's head.
pub(crate) type Piece = (ReplicaIndex, VSlot);

/// A block of it.
pub(super) type HeadBlock = (ReplicaIndex, VBlock);

/// A read of data for a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct DataRead {
    pub(super) op: Key,
    /// The place within the request, in bytes.
    pub(super) at: u32,
    /// Pool offset and length in bytes.
    pub(super) extent: (u64, u64),
    /// By the clock of the checksums.
    pub(super) began: u64,
    /// How often it may still be repeated.
    pub(super) retries: u32,
}

/// A disk operation in flight.
#[derive(Debug)]
pub(super) enum Io {
    /// To a pool `offset`, `of` a replica at a volume offset.
    Write {
        op: Key,
        offset: u64,
        crcs: BlockCrcs,
        of: (ReplicaIndex, u64),
    },
    Read(DataRead),
    MergeRead {
        piece: Piece,
        from: Slot,
        len: u64,
    },
    MergeWrite {
        piece: Piece,
        to: Slot,
    },
    Log,
    Sync,
    Zero {
        first: Slot,
        count: u32,
        by_write: bool,
    },
    Page,
    Checkpoint,
    Superblock,
}

/// The only way to the disk: whatever is submitted is remembered until it ends.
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

    /// Forgets an operation, and says what it was for.
    pub(super) fn end(&mut self, id: IoId) -> Option<Io> {
        self.0.remove(Key(id.0))
    }

    /// Whether data are on their way to pool offset `at`.
    pub(super) fn is_writing(&self, at: u64) -> bool {
        self.0.iter().any(|(_, io)| match io {
            Io::Write { offset, crcs, .. } => (*offset..*offset + crcs.bytes()).contains(&at),
            _ => false,
        })
    }
}
