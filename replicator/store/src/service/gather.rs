//! Answers that are put together from several reads of the disk.

use std::collections::BTreeMap;

use types::{Buf, BufMut, ContentHash, EngineInstance, HASH_BLOCK, crc32c};
use wire::Reply;

use crate::format::layout::Version;

/// The bytes of a read.
#[derive(Debug)]
pub(super) enum ReadData {
    /// The disk's buffer, with its CRC32C, will be the answer.
    Whole(Option<(Buf, u32)>),
    /// Pieces are copied together.
    Pieces(BufMut),
}

impl ReadData {
    /// `buf`, with its CRC32C, is what lies `at` bytes into the request.
    pub(super) fn set(&mut self, at: u32, buf: Buf, crc: u32) {
        match self {
            Self::Whole(whole) => *whole = Some((buf, crc)),
            Self::Pieces(bytes) => {
                bytes.as_mut_slice()[at as usize..][..buf.len()].copy_from_slice(buf.as_slice());
            }
        }
    }

    pub(super) fn take_reply(&mut self) -> Reply {
        let (data, crc) = match std::mem::replace(self, Self::Whole(None)) {
            Self::Whole(Some(whole)) => whole,
            // It failed: the error is the answer.
            Self::Whole(None) => (Buf::zeroed(0), 0),
            Self::Pieces(bytes) => {
                let data = bytes.freeze();
                let crc = crc32c(data.as_slice());
                (data, crc)
            }
        };
        Reply::Data { data, crc }
    }
}

/// Hashes of blocks, as they come. Places are in bytes from the start of the request.
#[derive(Debug)]
pub(super) struct Hashes {
    by: ContentHash,
    /// Of the engine that compares.
    key: EngineInstance,
    version: Option<Version>,
    len: u32,
    /// The first block that was not begun.
    next: u32,
    /// Of a whole block of zeros, once there was one: most of a thin volume is not allocated.
    zeros: Option<u128>,
    blocks: Vec<u128>,
    /// Blocks that are read in parts, by their place: the bytes, and how many of them have come.
    partial: BTreeMap<u32, (Vec<u8>, usize)>,
}

impl Hashes {
    pub(super) fn new(
        by: ContentHash,
        key: EngineInstance,
        version: Option<Version>,
        len: u32,
    ) -> Self {
        let blocks = vec![0; len.div_ceil(HASH_BLOCK as u32) as usize];
        Self { by, key, version, len, next: 0, zeros: None, blocks, partial: BTreeMap::new() }
    }

    /// What is hashed; `None` is the head.
    pub(super) fn version(&self) -> Option<Version> {
        self.version
    }

    /// Place and length of the next block, until all are begun.
    pub(super) fn begin_block(&mut self) -> Option<(u32, u64)> {
        let (at, bytes) = (self.next, (self.len - self.next).min(HASH_BLOCK as u32));
        self.next += bytes;
        (bytes > 0).then_some((at, bytes.into()))
    }

    /// `data` is a block, or a part of one.
    pub(super) fn set(&mut self, at: u32, data: &[u8]) {
        let start = at - at % HASH_BLOCK as u32;
        let len = (self.len - start).min(HASH_BLOCK as u32) as usize;
        if data.len() == len {
            return self.put(at, self.by.of(self.key, data));
        }
        let (mut bytes, have) = self.partial.remove(&start).unwrap_or_else(|| (vec![0; len], 0));
        bytes[(at - start) as usize..][..data.len()].copy_from_slice(data);
        if have + data.len() == len {
            self.set(start, &bytes);
        } else {
            self.partial.insert(start, (bytes, have + data.len()));
        }
    }

    /// The block at `at`, of `bytes`, reads as zeros.
    pub(super) fn set_zeros(&mut self, at: u32, bytes: u64) {
        static ZEROS: [u8; HASH_BLOCK as usize] = [0; HASH_BLOCK as usize];
        if bytes < HASH_BLOCK {
            return self.set(at, &ZEROS[..bytes as usize]);
        }
        let hash = *self.zeros.get_or_insert_with(|| self.by.of(self.key, &ZEROS));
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
