//! The damaged blocks that recovery has met in the active metadata area, and could do without.

use std::collections::BTreeSet;

use types::{BLOCK, Buf};

use super::disk::PoolDisk;
use crate::api::{Event, MetadataPart};
use crate::error::OpenError;

#[derive(Debug, Default)]
pub(super) struct Damage {
    /// What to report.
    pub(super) parts: BTreeSet<MetadataPart>,
    /// Pool offsets.
    blocks: Vec<u64>,
    /// Set if every copy of the block after the log's end is unreadable. A power cut does that to a
    /// block that it tears, but the block may also have been durable.
    pub(super) unreadable_end: Option<OpenError>,
}

impl Damage {
    pub(super) fn add(&mut self, part: MetadataPart, offset: u64) {
        self.parts.insert(part);
        self.blocks.push(offset);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub(super) fn events(mut self) -> Vec<Event> {
        let mut events = Vec::new();
        if self.unreadable_end.is_some() {
            self.parts.remove(&MetadataPart::Log);
            events.push(Event::LogEndUnreadable);
        }
        events.extend(self.parts.into_iter().map(|part| Event::MetadataDamaged { part }));
        events
    }

    /// Overwrites the blocks, which makes the disk replace bad sectors. Their area must be inactive.
    pub(super) fn erase(&self, disk: &mut dyn PoolDisk) {
        let zeros = Buf::zeroed(BLOCK as usize);
        for offset in &self.blocks {
            // The pool does not need the block now, and may never.
            let _ = disk.write_at(*offset, &zeros);
        }
    }
}
