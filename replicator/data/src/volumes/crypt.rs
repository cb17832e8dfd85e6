//! Encryption between the front-ends and the engine. The engine and the replicas see only
//! ciphertext.

use encryption::{DataKey, SectorCipher};
use std::collections::BTreeMap;
use types::plant::{Bug, planted};
use types::{BlockOp, BlockResult, IoId};

/// The cipher state of one encrypted volume. Requests cover whole sectors, as
/// [`frontend::BlockDevice::submit`] requires.
pub(super) struct Crypt {
    cipher: Box<SectorCipher>,
    /// Offsets of the reads in flight.
    reads: BTreeMap<IoId, u64>,
}

impl Crypt {
    pub(super) fn new(key: &DataKey) -> Self {
        Self { cipher: Box::new(SectorCipher::new(key)), reads: BTreeMap::new() }
    }

    /// Encrypts a write, or records the offset of a read, on its way to the engine.
    pub(super) fn submit(&mut self, id: IoId, op: &mut BlockOp) {
        match op {
            BlockOp::Write { offset, data, .. } => {
                let skipped =
                    if planted(Bug::EncryptAtBlockStart) { *offset % types::BLOCK } else { 0 };
                *data = self.cipher.encrypt(*offset - skipped, data.as_slice());
            }
            BlockOp::Read { offset, .. } => drop(self.reads.insert(id, *offset)),
            // A hole decrypts to zeros, so the holes are the same with and without the key.
            BlockOp::Allocation { .. }
            | BlockOp::Flush
            | BlockOp::Discard { .. }
            | BlockOp::WriteZeroes { .. } => {}
        }
    }

    /// Decrypts the result of a read.
    pub(super) fn complete(&mut self, id: IoId, result: &mut BlockResult) {
        if let (Some(offset), Ok(Some(data))) = (self.reads.remove(&id), result) {
            *data = self.cipher.decrypt(offset, data.as_slice());
        }
    }
}
