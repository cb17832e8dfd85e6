//! Reads and repairs the catalog. The store does not need it, so damage to it is never an error.

use types::BLOCK;

use super::disk::{self, PoolDisk};
use crate::error::OpenError;
use crate::format::catalog::Catalog;
use crate::format::layout::Layout;
use crate::pool::CatalogWriter;

/// What the two catalog areas hold.
pub(super) struct Copies {
    pub(super) newest: Option<IntactCopy>,
    /// Both areas hold only zeros beyond this many bytes.
    used: usize,
    /// Whether both hold the newest catalog and nothing else.
    pub(super) clean: bool,
    /// Whether a block is unreadable, or only one area holds a catalog.
    pub(super) damaged: bool,
}

pub(super) struct IntactCopy {
    /// The area that holds it, 0 or 1.
    copy: u64,
    pub(super) catalog: Catalog,
}

pub(super) fn read(disk: &mut dyn PoolDisk, layout: &Layout) -> Copies {
    let mut used = 0;
    let mut damaged = false;
    let copies = [0, 1].map(|copy| {
        let (area, unreadable) =
            disk::read_blocks(disk, layout.catalog(copy), layout.catalog_bytes());
        damaged |= !unreadable.is_empty();
        let last =
            area.as_slice().chunks(BLOCK as usize).rposition(|block| !types::is_zeros(block));
        used = used.max(last.map_or(0, |last| (last + 1) * BLOCK as usize));
        Catalog::decode_all(area.as_slice())
    });
    let clean = copies[0] == copies[1] && used <= copies[0].as_ref().map_or(0, |(_, end)| *end);
    damaged |= copies[0].is_some() != copies[1].is_some();
    let intact = (0..).zip(copies).filter_map(|(copy, decoded)| {
        let (catalog, _) = decoded?;
        Some(IntactCopy { copy, catalog })
    });
    let newest = intact.max_by_key(|intact| intact.catalog.sequence);
    Copies { newest, used, clean, damaged }
}

/// Completes an interrupted update of the catalog, or repairs a damaged copy. The disk must have been
/// synced, so that the copy which this relies on is durable.
pub(super) fn recover(
    disk: &mut dyn PoolDisk,
    layout: Layout,
    copies: Copies,
) -> Result<CatalogWriter, OpenError> {
    let Copies { newest, used, clean, .. } = copies;
    let Some(IntactCopy { copy: intact, catalog }) = newest else {
        return Ok(CatalogWriter::new(layout, Catalog::default(), 0, used));
    };
    let mut first = 1 - intact;
    if !clean {
        // The intact copy is rewritten too, because the end of a longer catalog may follow it.
        for copy in [1 - intact, intact] {
            if disk.write_at(layout.catalog(copy), &catalog.encode(used)).is_err() {
                first = copy;
                break;
            }
            disk::sync(disk)?;
        }
    }
    Ok(CatalogWriter::new(layout, catalog, first, used))
}
