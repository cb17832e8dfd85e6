//! An ordered map keyed by logical extent and a secondary key, laid out like a page table.
//!
//! The first write after a snapshot makes about a dozen lookups in four such maps, at a random
//! extent. With B-trees, each lookup walks nodes that are not in the CPU cache, and each insertion
//! moves half a node (docs/decisions/tuning.md).

use smallvec::SmallVec;

use crate::format::layout::LogicalExtent;

/// Logical extents per page.
const PAGE: usize = 256;
/// The row index of an extent without entries. It is larger than any valid index.
const NO_ROW: u32 = u32::MAX;

/// The row indices of consecutive logical extents.
#[derive(Clone, Debug)]
struct Page {
    row_indices: [u32; PAGE],
    /// The number of extents that have a row; never zero.
    taken: u32,
}

/// The entries of one logical extent, ascending; never empty.
#[derive(Clone, Debug)]
struct Row<K, V> {
    logical: LogicalExtent,
    entries: SmallVec<[(K, V); 1]>,
}

/// Maps (logical extent, `K`) to `V`.
///
/// The overhead is 1 KiB per non-empty page, plus 8 bytes per page up to the highest extent ever
/// inserted. Callers must therefore insert only extents that lie within the replica.
#[derive(Clone, Debug)]
pub(crate) struct ByExtent<K, V> {
    pages: Vec<Option<Box<Page>>>,
    /// Unordered.
    rows: Vec<Row<K, V>>,
    len: usize,
}

impl<K, V> Default for ByExtent<K, V> {
    fn default() -> Self {
        Self { pages: Vec::new(), rows: Vec::new(), len: 0 }
    }
}

/// The page of an extent, and the extent's index within that page.
fn address(logical: LogicalExtent) -> (usize, usize) {
    (logical.0 as usize / PAGE, logical.0 as usize % PAGE)
}

impl<K: Copy + Ord, V> ByExtent<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    fn row(&self, logical: LogicalExtent) -> Option<usize> {
        let (page, within) = address(logical);
        let row = self.pages.get(page)?.as_ref()?.row_indices[within];
        (row != NO_ROW).then_some(row as usize)
    }

    /// The index of an entry's row, and the entry's index within that row.
    fn find(&self, logical: LogicalExtent, key: K) -> Option<(usize, usize)> {
        let row = self.row(logical)?;
        Some((row, self.rows[row].entries.binary_search_by_key(&key, |entry| entry.0).ok()?))
    }

    /// The entries of one extent, ascending.
    pub(crate) fn of(&self, logical: LogicalExtent) -> &[(K, V)] {
        self.row(logical).map_or(&[], |row| &self.rows[row].entries)
    }

    pub(crate) fn get(&self, logical: LogicalExtent, key: K) -> Option<&V> {
        self.find(logical, key).map(|(row, at)| &self.rows[row].entries[at].1)
    }

    pub(crate) fn get_mut(&mut self, logical: LogicalExtent, key: K) -> Option<&mut V> {
        self.find(logical, key).map(|(row, at)| &mut self.rows[row].entries[at].1)
    }

    /// All entries, ascending.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (LogicalExtent, K, &V)> {
        let pages = if self.is_empty() { &[][..] } else { &self.pages };
        let row_indices = pages.iter().flatten().flat_map(|page| &page.row_indices);
        let rows = row_indices.filter_map(|row| self.rows.get(*row as usize));
        rows.flat_map(|row| row.entries.iter().map(|(key, value)| (row.logical, *key, value)))
    }

    /// Returns false and changes nothing if the key already exists.
    pub(crate) fn insert(&mut self, logical: LogicalExtent, key: K, value: V) -> bool {
        let row = self.row(logical).unwrap_or_else(|| self.add_row(logical));
        let entries = &mut self.rows[row].entries;
        let Err(at) = entries.binary_search_by_key(&key, |entry| entry.0) else { return false };
        entries.insert(at, (key, value));
        self.len += 1;
        true
    }

    fn add_row(&mut self, logical: LogicalExtent) -> usize {
        let ((page, within), row) = (address(logical), self.rows.len());
        if page >= self.pages.len() {
            self.pages.resize(page + 1, None);
        }
        let empty = || Box::new(Page { row_indices: [NO_ROW; PAGE], taken: 0 });
        let page = self.pages[page].get_or_insert_with(empty);
        page.row_indices[within] = row as u32;
        page.taken += 1;
        self.rows.push(Row { logical, entries: SmallVec::new() });
        row
    }

    pub(crate) fn remove(&mut self, logical: LogicalExtent, key: K) -> Option<V> {
        let (row, at) = self.find(logical, key)?;
        let (_, value) = self.rows[row].entries.remove(at);
        self.len -= 1;
        if self.rows[row].entries.is_empty() {
            self.remove_extent(logical);
        }
        Some(value)
    }

    /// Removes all entries of an extent.
    pub(crate) fn remove_extent(&mut self, logical: LogicalExtent) {
        let Some(row) = self.row(logical) else { return };
        self.len -= self.rows.swap_remove(row).entries.len();
        if let Some((page, within)) = self.rows.get(row).map(|moved| address(moved.logical))
            && let Some(page) = &mut self.pages[page]
        {
            page.row_indices[within] = row as u32;
        }
        let (page, within) = address(logical);
        self.pages[page].take_if(|page| {
            page.row_indices[within] = NO_ROW;
            page.taken -= 1;
            page.taken == 0
        });
        // Deleting a snapshot can remove millions of rows, so release the memory.
        if self.rows.capacity() > 4 * self.rows.len().max(PAGE) {
            self.rows.shrink_to(2 * self.rows.len());
        }
    }
}

/// Compares the entries, not the internal layout.
impl<K: Copy + Ord, V: PartialEq> PartialEq for ByExtent<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Copy + Ord, V: Eq> Eq for ByExtent<K, V> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn behaves_like_a_btree_map() {
        let (mut map, mut model) = (ByExtent::default(), BTreeMap::new());
        let mut random = fastrand::Rng::with_seed(1);
        for step in 0..20_000 {
            // Keys lie on both sides of page boundaries, and the pages alternately fill and empty.
            let logical = LogicalExtent(random.u32(1..4) * PAGE as u32 - 2 + random.u32(..4));
            let key = random.u8(..3);
            match random.u32(..10) + step / 500 % 2 * 7 {
                0..8 => {
                    let new = *model.entry((logical, key)).or_insert(step) == step;
                    assert_eq!(map.insert(logical, key, step), new);
                }
                8..14 => assert_eq!(map.remove(logical, key), model.remove(&(logical, key))),
                _ => {
                    map.remove_extent(logical);
                    model.retain(|(of, _), _| *of != logical);
                }
            }
            let expected = model.iter().map(|((logical, key), value)| (*logical, *key, value));
            assert!(map.iter().eq(expected.clone()));
            let of_extent =
                expected.filter(|entry| entry.0 == logical).map(|entry| (entry.1, *entry.2));
            assert_eq!(map.of(logical), of_extent.collect::<Vec<_>>());
            assert_eq!(map.get(logical, key), model.get(&(logical, key)));
            assert_eq!(map.get_mut(logical, key), model.get_mut(&(logical, key)));
            assert_eq!(map.len(), model.len());
        }
    }

    #[test]
    fn removing_entries_releases_memory() {
        let (mut map, logical_range) = (ByExtent::default(), (0..100_000).map(LogicalExtent));
        assert!(logical_range.clone().all(|logical| map.insert(logical, 0, ())));
        assert_ne!(map, ByExtent::default());
        assert_eq!(map.pages.len(), logical_range.len().div_ceil(PAGE));
        for logical in logical_range {
            let before = map.rows.capacity();
            map.remove_extent(logical);
            let after = map.rows.capacity();
            assert!(after <= 4 * map.len().max(PAGE));
            assert!(
                after == before || after <= before / 2,
                "the rows were reallocated for a small gain"
            );
        }
        assert!(map.is_empty() && map.pages.iter().all(Option::is_none));
        assert_eq!(map, ByExtent::default());
    }
}
