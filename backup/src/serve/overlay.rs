//! Keeps writes in memory, on top of an image that never changes.

use super::image::{BLOCK_BYTES, Block, Image};
use crate::error::Error;
use core::ops::Range;
use std::collections::BTreeMap;
use types::{format_size, is_zeros};

/// Why a request has failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("the request is beyond the end of the disk")]
    OutOfRange,
    #[error(
        "writes are kept in memory, and have reached {}; restore the backup instead",
        format_size(*.0)
    )]
    Full(u64),
    #[error(transparent)]
    Unreadable(#[from] Error),
}

pub struct Overlay {
    image: Image,
    /// By byte offset. A block of zeros is `None`, because a new ext4 writes many after it is mounted.
    written: BTreeMap<u64, Option<Box<Block>>>,
    /// The size of the written blocks that are not zeros.
    held_bytes: u64,
    max_held_bytes: u64,
}

/// The part of a request that lies in one block.
struct Part {
    block_offset: u64,
    in_block: Range<usize>,
    in_request: Range<usize>,
}

impl Overlay {
    pub fn new(image: Image, max_held_bytes: u64) -> Self {
        Self { image, written: BTreeMap::new(), held_bytes: 0, max_held_bytes }
    }

    pub fn size_bytes(&self) -> u64 {
        self.image.size_bytes()
    }

    /// `offset` is in bytes, and needs no alignment.
    pub fn read(&mut self, offset: u64, data: &mut [u8]) -> Result<(), Failure> {
        for part in self.split(offset, data.len())? {
            let block = self.block(part.block_offset)?;
            data[part.in_request].copy_from_slice(&block[part.in_block]);
        }
        Ok(())
    }

    /// Fetches only the blocks that it covers in part.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), Failure> {
        for part in self.split(offset, data.len())? {
            let mut block = [0; BLOCK_BYTES];
            if part.in_block.len() < BLOCK_BYTES {
                block = self.block(part.block_offset)?;
            }
            block[part.in_block].copy_from_slice(&data[part.in_request]);
            self.keep(part.block_offset, &block)?;
        }
        Ok(())
    }

    fn block(&mut self, offset: u64) -> Result<Block, Error> {
        match self.written.get(&offset) {
            Some(Some(block)) => Ok(**block),
            Some(None) => Ok([0; BLOCK_BYTES]),
            None => self.image.read(offset),
        }
    }

    fn keep(&mut self, offset: u64, block: &Block) -> Result<(), Failure> {
        let mut held_bytes = self.held_bytes;
        if matches!(self.written.get(&offset), Some(Some(_))) {
            held_bytes -= BLOCK_BYTES as u64;
        }
        let mut kept = None;
        if !is_zeros(block) {
            held_bytes += BLOCK_BYTES as u64;
            kept = Some(Box::new(*block));
        }
        if held_bytes > self.max_held_bytes {
            return Err(Failure::Full(self.max_held_bytes));
        }
        self.written.insert(offset, kept);
        self.held_bytes = held_bytes;
        Ok(())
    }

    fn split(&self, offset: u64, length: usize) -> Result<Vec<Part>, Failure> {
        if offset.checked_add(length as u64).is_none_or(|end| end > self.size_bytes()) {
            return Err(Failure::OutOfRange);
        }
        let mut parts = Vec::new();
        let mut done = 0;
        while done < length {
            let position = offset + done as u64;
            let start = (position % BLOCK_BYTES as u64) as usize;
            let count = (BLOCK_BYTES - start).min(length - done);
            parts.push(Part {
                block_offset: position - start as u64,
                in_block: start..start + count,
                in_request: done..done + count,
            });
            done += count;
        }
        Ok(parts)
    }
}
