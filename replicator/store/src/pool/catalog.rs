//! Replaces or extends the catalog of an open pool.
//!
//! One copy is written durably and then the other, so a crash leaves the old catalog or the new
//! one. The caller is answered only after both, and a replacement covers all that its copy held
//! before, because the old catalog may contain a key that is wrapped with a revoked passphrase.

use std::collections::VecDeque;

use super::io::{InFlight, Io};
use crate::api::Output;
use crate::error::StoreError;
use crate::format::catalog::{Catalog, HEADER};
use crate::format::layout::Layout;

#[derive(Debug)]
pub(crate) struct CatalogWriter {
    layout: Layout,
    durable: Catalog,
    /// The copy that is written first. If only one copy is intact, this is the other one.
    first: u64,
    /// Both areas hold only zeros beyond this many bytes.
    used: usize,
    /// Whether the segments of both areas are known to end at `used`.
    aligned: bool,
    /// The front one is being written.
    queue: VecDeque<Update>,
}

#[derive(Debug)]
struct Update {
    /// `None` for a repair.
    op: Option<u64>,
    segment: Catalog,
    append: bool,
}

impl CatalogWriter {
    pub(crate) fn new(layout: Layout, durable: Catalog, first: u64, used: usize) -> Self {
        Self { layout, durable, first, used, aligned: false, queue: VecDeque::new() }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.durable.bytes
    }

    /// What each copy holds, unless an update is in progress.
    pub(super) fn settled(&self) -> Option<&Catalog> {
        self.queue.is_empty().then_some(&self.durable)
    }

    /// The bytes at the start of each area that hold the catalog.
    pub(super) fn used(&self) -> u64 {
        if self.durable.sequence == 0 { 0 } else { self.used as u64 }
    }

    /// Rewrites a [settled](Self::settled) catalog, beginning with the `damaged` copy.
    pub(super) fn rewrite(&mut self, damaged: u64, ios: &mut InFlight) -> Option<Output> {
        let sequence = self.durable.sequence.saturating_add(1);
        let segment = Catalog { sequence, bytes: self.durable.bytes.clone() };
        self.queue.push_back(Update { op: None, segment, append: false });
        self.first = damaged;
        self.write(damaged, ios)
    }

    pub(super) fn submit(
        &mut self,
        op: u64,
        bytes: &[u8],
        append: bool,
        ios: &mut InFlight,
    ) -> Option<Output> {
        // The size of the catalog after the queued updates and this one.
        let mut size = self.durable.bytes.len();
        for update in &self.queue {
            let len = update.segment.bytes.len();
            size = if update.append { size + len } else { len };
        }
        size = if append { size + bytes.len() } else { bytes.len() };

        let size = size as u64;
        let limit = self.layout.catalog_bytes() - HEADER as u64;
        if size > limit {
            let result = Err(StoreError::CatalogTooLarge { size, limit });
            return Some(Output::AdminDone { op, result });
        }
        let sequence = self.durable.sequence.saturating_add(self.queue.len() as u64 + 1);
        let segment = Catalog { sequence, bytes: bytes.to_vec() };
        self.queue.push_back(Update { op: Some(op), segment, append });
        if self.queue.len() == 1 { self.write(self.first, ios) } else { None }
    }

    fn write(&mut self, copy: u64, ios: &mut InFlight) -> Option<Output> {
        let Update { segment, append, .. } = self.queue.front_mut()?;
        let fits = (self.used + segment.encoded_len()) as u64 <= self.layout.catalog_bytes();
        if *append && !(self.aligned && fits) {
            // One segment takes less space than several.
            segment.bytes = [&self.durable.bytes[..], &segment.bytes].concat();
            *append = false;
        }
        let offset = if *append { self.used as u64 } else { 0 };
        let erase = if *append { 0 } else { self.used };
        Some(ios.write_durably(
            Io::Catalog { copy },
            self.layout.catalog(copy) + offset,
            segment.encode(erase),
        ))
    }

    pub(super) fn written(&mut self, copy: u64, ios: &mut InFlight, out: &mut Vec<Output>) {
        if copy != self.first
            && let Some(Update { op, segment, append }) = self.queue.pop_front()
        {
            if !append {
                self.used = 0;
                self.aligned = true;
                self.durable = Catalog::default();
            }
            self.used += segment.encoded_len();
            self.durable.sequence = segment.sequence;
            self.durable.bytes.extend(segment.bytes);
            if let Some(op) = op {
                out.push(Output::AdminDone { op, result: Ok(()) });
            }
        }
        out.extend(self.write(1 - copy, ios));
    }

    /// Fails the operations that have not been answered.
    pub(super) fn abandon(&mut self, errno: i32, out: &mut Vec<Output>) {
        for op in self.queue.drain(..).filter_map(|update| update.op) {
            out.push(Output::AdminDone { op, result: Err(StoreError::PoolFailed { errno }) });
        }
    }
}
