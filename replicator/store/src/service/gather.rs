//! Assembles replies from several disk reads.

use std::collections::BTreeMap;

use types::{Buf, BufMut, EngineInstance, HASH_BLOCK, SnapshotId, content_hash, crc32c};
use wire::Reply;

/// The bytes of a read.
#[derive(Debug)]
pub(super) enum ReadData {
    /// A single disk read covers the request. Its buffer and CRC32C become the reply without a
    /// copy.
    Whole(Option<(Buf, u32)>),
    /// The data of several reads is copied into this buffer.
    Assembled(BufMut),
}

impl ReadData {
    /// Stores `buf`, with its CRC32C, at byte `at` of the request.
    pub(super) fn set(&mut self, at: u32, buf: Buf, crc: u32) {
        match self {
            Self::Whole(whole) => *whole = Some((buf, crc)),
            Self::Assembled(bytes) => {
                bytes.as_mut_slice()[at as usize..][..buf.len()].copy_from_slice(buf.as_slice());
            }
        }
    }

    pub(super) fn take_reply(&mut self) -> Reply {
        let (data, crc) = match std::mem::replace(self, Self::Whole(None)) {
            Self::Whole(Some(whole)) => whole,
            // The read failed, and its error will replace this reply.
            Self::Whole(None) => (Buf::zeroed(0), 0),
            Self::Assembled(bytes) => {
                let data = bytes.freeze();
                let crc = crc32c(data.as_slice());
                (data, crc)
            }
        };
        Reply::Data { data, crc }
    }
}

/// Collects the hashes of 64 KiB blocks. Offsets are in bytes from the start of the request.
#[derive(Debug)]
pub(super) struct Hashes {
    /// The id of the comparing engine.
    key: EngineInstance,
    snapshot: Option<SnapshotId>,
    len: u32,
    /// The offset of the first block that has not been started.
    next: u32,
    /// The cached hash of a full block of zeros. Most of a thin volume is unallocated.
    zeros: Option<u128>,
    blocks: Vec<u128>,
    /// Blocks that are read in several parts, by offset: the buffer, and the bytes received so far.
    partial: BTreeMap<u32, (Vec<u8>, usize)>,
}

impl Hashes {
    pub(super) fn new(key: EngineInstance, snapshot: Option<SnapshotId>, len: u32) -> Self {
        let blocks = vec![0; len.div_ceil(HASH_BLOCK as u32) as usize];
        Self { key, snapshot, len, next: 0, zeros: None, blocks, partial: BTreeMap::new() }
    }

    /// The snapshot being hashed; `None` is the head.
    pub(super) fn snapshot(&self) -> Option<SnapshotId> {
        self.snapshot
    }

    /// Returns the offset and length of the next block, or `None` when all have been started.
    pub(super) fn begin_block(&mut self) -> Option<(u32, u64)> {
        let at = self.next;
        let bytes = (self.len - self.next).min(HASH_BLOCK as u32);
        self.next += bytes;
        (bytes > 0).then_some((at, bytes.into()))
    }

    /// `data` is a block, or a part of one.
    pub(super) fn set(&mut self, at: u32, data: &[u8]) {
        let start = at - at % HASH_BLOCK as u32;
        let len = (self.len - start).min(HASH_BLOCK as u32) as usize;
        if data.len() == len {
            return self.put(at, content_hash(self.key, data));
        }
        let (mut bytes, have) = self.partial.remove(&start).unwrap_or_else(|| (vec![0; len], 0));
        bytes[(at - start) as usize..][..data.len()].copy_from_slice(data);
        if have + data.len() == len {
            self.set(start, &bytes);
        } else {
            self.partial.insert(start, (bytes, have + data.len()));
        }
    }

    /// Records that `bytes` at `at`, a block or a part of one, are zeros.
    pub(super) fn set_zeros(&mut self, at: u32, bytes: u64) {
        static ZEROS: [u8; HASH_BLOCK as usize] = [0; HASH_BLOCK as usize];
        if bytes < HASH_BLOCK {
            return self.set(at, &ZEROS[..bytes as usize]);
        }
        let hash = *self.zeros.get_or_insert_with(|| content_hash(self.key, &ZEROS));
        self.put(at, hash);
    }

    fn put(&mut self, at: u32, hash: u128) {
        if let Some(entry) = self.blocks.get_mut(at as usize / HASH_BLOCK as usize) {
            *entry = hash;
        }
    }

    pub(super) fn take_reply(&mut self) -> Reply {
        Reply::Hashes(std::mem::take(&mut self.blocks))
    }
}
