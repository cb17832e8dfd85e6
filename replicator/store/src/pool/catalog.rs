//! Replaces the catalog of an open pool.
//!
//! One copy is written durably and then the other, so a crash leaves the old catalog or the new
//! one. The caller is answered only after both, and each write covers all that its copy held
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
    /// Operations and their catalogs. The front one is being written.
    queue: VecDeque<(u64, Catalog)>,
}

impl CatalogWriter {
    pub(crate) fn new(layout: Layout, durable: Catalog, first: u64, used: usize) -> Self {
        Self { layout, durable, first, used, queue: VecDeque::new() }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.durable.bytes
    }

    pub(super) fn set(&mut self, op: u64, bytes: &[u8], ios: &mut InFlight) -> Option<Output> {
        let (size, limit) = (bytes.len() as u64, self.layout.catalog_bytes() - HEADER as u64);
        if size > limit {
            let result = Err(StoreError::CatalogTooLarge { size, limit });
            return Some(Output::AdminDone { op, result });
        }
        let sequence = self.durable.sequence.saturating_add(self.queue.len() as u64 + 1);
        self.queue.push_back((op, Catalog { sequence, bytes: bytes.to_vec() }));
        if self.queue.len() == 1 { self.write(self.first, ios) } else { None }
    }

    fn write(&self, copy: u64, ios: &mut InFlight) -> Option<Output> {
        let data = self.queue.front()?.1.encode(self.used);
        Some(ios.write_durably(Io::Catalog { copy }, self.layout.catalog(copy), data))
    }

    pub(super) fn written(&mut self, copy: u64, ios: &mut InFlight, out: &mut Vec<Output>) {
        if copy != self.first
            && let Some((op, catalog)) = self.queue.pop_front()
        {
            self.used = catalog.encoded_len();
            self.durable = catalog;
            out.push(Output::AdminDone { op, result: Ok(()) });
        }
        out.extend(self.write(1 - copy, ios));
    }

    /// Fails the operations that have not been answered.
    pub(super) fn abandon(&mut self, errno: i32, out: &mut Vec<Output>) {
        for (op, _) in self.queue.drain(..) {
            out.push(Output::AdminDone { op, result: Err(StoreError::PoolFailed { errno }) });
        }
    }
}
