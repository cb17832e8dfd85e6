//! Loads the checkpoint of a metadata area. In a redundant area, any one block may be damaged.

use std::ops::Range;

use types::{BLOCK, BufMut, crc32c_append};

use super::damage::Damage;
use super::disk::{self, PoolDisk, SCAN};
use crate::api::MetadataPart;
use crate::error::OpenError;
use crate::format::checkpoint::{Body, Checkpoint};
use crate::format::layout::{Area, Generation, Layout};
use crate::format::redundancy::{AreaFormat, Parity};
use crate::state::{Contradiction, PoolState};

/// A metadata area, and what its valid blocks look like.
#[derive(Clone, Copy)]
pub(super) struct Source {
    pub(super) layout: Layout,
    pub(super) area: Area,
    pub(super) generation: Generation,
    pub(super) format: AreaFormat,
}

pub(super) struct Loaded {
    pub(super) state: PoolState,
    pub(super) checkpoint: Checkpoint,
    /// Of the body.
    pub(super) parity: Parity,
}

/// Reads the checkpoint of an area, and adds the blocks that it could do without to `damage`.
pub(super) fn load(
    disk: &mut dyn PoolDisk,
    source: &Source,
    damage: &mut Damage,
) -> Result<Loaded, OpenError> {
    let checkpoint = header(disk, source, damage)?;
    let mut reader = BodyReader::new(source, None);
    let decoded = reader.decode(disk, &checkpoint);
    let Some(parity_offset) = source.format.parity(&source.layout, source.area) else {
        return Ok(Loaded { state: decoded?, checkpoint, parity: reader.parity });
    };
    let (stored_parity, _) = disk::read_blocks(disk, parity_offset, BLOCK);
    let error = match decoded {
        Ok(state) => {
            if stored_parity.as_slice() != reader.parity.bytes() {
                damage.add(MetadataPart::Checkpoint, parity_offset);
            }
            return Ok(Loaded { state, checkpoint, parity: reader.parity });
        }
        // The whole disk is unavailable, so the body may be intact.
        Err(error @ OpenError::Io { .. }) => return Err(error),
        Err(error) => error,
    };
    let Some(repair) = reader.find_repair(disk, &checkpoint.body, stored_parity.as_slice())? else {
        return Err(error);
    };
    let (offset, _) = source.layout.body(source.area, repair.position);
    let mut reader = BodyReader::new(source, Some(repair));
    let state = reader.decode(disk, &checkpoint)?;
    damage.add(MetadataPart::Checkpoint, offset);
    Ok(Loaded { state, checkpoint, parity: reader.parity })
}

/// Returns the first valid header. All copies are read, so that a damaged one is noticed.
fn header(
    disk: &mut dyn PoolDisk,
    source: &Source,
    damage: &mut Damage,
) -> Result<Checkpoint, OpenError> {
    let mut result = Err(OpenError::CheckpointCorrupt { reason: "it has no header".to_owned() });
    for offset in source.format.headers(&source.layout, source.area) {
        let (block, unreadable) = disk::read_metadata(disk, offset, BLOCK)?;
        let copy = match unreadable.first() {
            Some(bad) => Err(OpenError::MetadataUnreadable { errno: bad.errno, offset }),
            None => Checkpoint::decode(block.as_slice(), &source.layout, source.generation),
        };
        if copy.is_err() {
            damage.add(MetadataPart::Checkpoint, offset);
        }
        result = result.or(copy);
    }
    result
}

/// How to reconstruct the one damaged block of a body.
struct Repair {
    /// Bytes from the start of the body.
    position: u64,
    /// The XOR of the right content and what was read. An unreadable block counts as zeros.
    difference: Parity,
    is_readable: bool,
}

/// One pass over a body, from its start.
struct BodyReader<'a> {
    source: &'a Source,
    repair: Option<Repair>,
    /// The bytes that have been read, and their CRC and parity.
    done: u64,
    crc: u32,
    parity: Parity,
    /// The positions of the unreadable blocks, in bytes from the start of the body.
    unreadable: Vec<u64>,
}

impl<'a> BodyReader<'a> {
    fn new(source: &'a Source, repair: Option<Repair>) -> Self {
        Self { source, repair, done: 0, crc: 0, parity: Parity::default(), unreadable: Vec::new() }
    }

    fn decode(
        &mut self,
        disk: &mut dyn PoolDisk,
        checkpoint: &Checkpoint,
    ) -> Result<PoolState, OpenError> {
        let mut state = PoolState::new(self.source.layout);
        checkpoint.entries(
            |rest| self.read(disk, rest),
            |index, entry| state.restore(index, entry).map_err(|Contradiction(what)| what),
        )?;
        if !state.families().all(|(_, family)| family.is_complete()) {
            let reason = "a redirect extent is neither mapped nor a base".to_owned();
            return Err(OpenError::CheckpointCorrupt { reason });
        }
        Ok(state)
    }

    /// Reads the first part of `rest`. The pass can continue after
    /// [`OpenError::MetadataUnreadable`].
    fn read(&mut self, disk: &mut dyn PoolDisk, rest: Range<u64>) -> Result<BufMut, OpenError> {
        let (offset, contiguous) = self.source.layout.body(self.source.area, rest.start);
        let mut len = (rest.end - rest.start).min(contiguous).min(SCAN * BLOCK);
        match &self.repair {
            Some(repair) if repair.position == rest.start => {
                let mut block = repair.difference.clone();
                if repair.is_readable {
                    block.add(disk::read(disk, offset, BLOCK)?.as_slice());
                }
                self.advance(block.bytes());
                return Ok(BufMut::copy_of(block.bytes()));
            }
            // A bad sector can take many seconds to fail, so it is not read again.
            Some(repair) if repair.position > rest.start => {
                len = len.min(repair.position - rest.start);
            }
            _ => {}
        }
        let (mut part, unreadable) = disk::read_metadata(disk, offset, len)?;
        for bad in &unreadable {
            part.as_mut_slice()[bad.within as usize..][..BLOCK as usize].fill(0);
            self.unreadable.push(rest.start + bad.within);
        }
        self.advance(part.as_slice());
        match unreadable.first() {
            Some(bad) => {
                Err(OpenError::MetadataUnreadable { errno: bad.errno, offset: offset + bad.within })
            }
            None => Ok(part),
        }
    }

    fn advance(&mut self, blocks: &[u8]) {
        self.done += blocks.len() as u64;
        self.crc = crc32c_append(self.crc, blocks);
        self.parity.add(blocks);
    }

    /// Completes a pass that has failed. Returns `None` unless one block explains the failure.
    fn find_repair(
        mut self,
        disk: &mut dyn PoolDisk,
        body: &Body,
        stored_parity: &[u8],
    ) -> Result<Option<Repair>, OpenError> {
        while self.done < body.len {
            match self.read(disk, self.done..body.len) {
                Ok(_) | Err(OpenError::MetadataUnreadable { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let mut difference = self.parity;
        difference.add(stored_parity);
        let position = match self.unreadable[..] {
            [] => difference.locate(body.len, self.crc ^ body.crc),
            [only] => Some(only),
            _ => None,
        };
        let is_readable = self.unreadable.is_empty();
        Ok(position.map(|position| Repair { position, difference, is_readable }))
    }
}
