//! Encoding of the individual fields of log records and checkpoints.

use types::{BootId, EngineInstance, Epoch, Era, EraStamp, IsrMark, NodeId, Process};

use super::layout::{LogicalBlock, LogicalExtent};
use super::redirect::Fingerprint;

/// Appends little-endian fields to a vector.
pub(super) struct Writer<'a>(pub(super) &'a mut Vec<u8>);

impl Writer<'_> {
    pub(super) fn u8(&mut self, value: u8) {
        self.0.push(value);
    }
    pub(super) fn u32(&mut self, value: u32) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }
    pub(super) fn u64(&mut self, value: u64) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }
    /// LEB128: seven bits per byte, lowest first.
    pub(super) fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }
    pub(super) fn id(&mut self, value: &[u8; 16]) {
        self.0.extend_from_slice(value);
    }
    pub(super) fn isr_mark(&mut self, mark: &IsrMark) {
        self.0.extend_from_slice(&mark.to_bytes());
    }

    pub(super) fn stamp(&mut self, stamp: EraStamp) {
        self.u64(stamp.epoch.0);
        self.u32(stamp.era.0);
    }
    pub(super) fn block(&mut self, block: LogicalBlock) {
        self.u32(block.logical.0);
        self.u8(block.within);
    }
    pub(super) fn fingerprint(&mut self, fingerprint: Fingerprint) {
        self.u32(fingerprint.crc);
        self.u32(fingerprint.hash);
    }
    pub(super) fn process(&mut self, process: &Process) {
        self.u64(process.node.0);
        self.id(process.boot.as_bytes());
        self.id(process.run.as_bytes());
    }
}

/// The inverse of [`Writer`]. Each method returns `None` if the input is too short.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*head)
    }
    pub(super) fn u8(&mut self) -> Option<u8> {
        self.take::<1>().map(|[byte]| byte)
    }
    pub(super) fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }
    pub(super) fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }
    pub(super) fn varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.u8()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }
    pub(super) fn id(&mut self) -> Option<[u8; 16]> {
        self.take()
    }
    pub(super) fn isr_mark(&mut self) -> Option<IsrMark> {
        Some(IsrMark::from_bytes(&self.take()?))
    }

    pub(super) fn stamp(&mut self) -> Option<EraStamp> {
        Some(EraStamp { epoch: Epoch(self.u64()?), era: Era(self.u32()?) })
    }
    pub(super) fn block(&mut self) -> Option<LogicalBlock> {
        Some(LogicalBlock { logical: LogicalExtent(self.u32()?), within: self.u8()? })
    }
    pub(super) fn fingerprint(&mut self) -> Option<Fingerprint> {
        Some(Fingerprint { crc: self.u32()?, hash: self.u32()? })
    }
    pub(super) fn process(&mut self) -> Option<Process> {
        Some(Process {
            node: NodeId(self.u64()?),
            boot: BootId::from_bytes(self.id()?),
            run: EngineInstance::from_bytes(self.id()?),
        })
    }
}
