//! An ordered map keyed by logical extent and a secondary key, laid out like a page table.
//!
//! The first write after a snapshot makes about a dozen lookups in four such maps, at a random
//! extent. With B-trees, each lookup walks nodes that are not in the CPU cache, and each insertion
//! moves half a node (docs/internals/decisions/tuning.md).

use std::ops::Range;

use super::radix::Radix;
use crate::format::layout::LogicalExtent;

/// Logical extents per page.
const PAGE: u32 = 16;

/// The entries of consecutive logical extents, ascending; never empty.
#[derive(Clone, Debug)]
struct Page<K, V> {
    /// For each extent, the index after its last entry.
    ends: [u32; PAGE as usize],
    entries: Vec<(K, V)>,
}

impl<K, V> Page<K, V> {
    fn new() -> Self {
        Self { ends: [0; PAGE as usize], entries: Vec::new() }
    }

    /// The indices of an extent's entries.
    fn row(&self, logical: LogicalExtent) -> Range<usize> {
        let within = (logical.0 % PAGE) as usize;
        let start = if within == 0 { 0 } else { self.ends[within - 1] as usize };
        start..self.ends[within] as usize
    }

    /// The ends that move when an extent gains or loses entries.
    fn ends_from(&mut self, logical: LogicalExtent) -> impl Iterator<Item = &mut u32> {
        self.ends[(logical.0 % PAGE) as usize..].iter_mut()
    }
}

/// Maps (logical extent, `K`) to `V`. Clones share their memory until it changes.
///
/// The index grows with the highest extent, so callers must insert only extents within the replica.
#[derive(Clone, Debug)]
pub(crate) struct ByExtent<K, V> {
    pages: Radix<Page<K, V>>,
    len: usize,
}

impl<K, V> Default for ByExtent<K, V> {
    fn default() -> Self {
        Self { pages: Radix::default(), len: 0 }
    }
}

impl<K: Copy + Ord, V: Copy> ByExtent<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The entries of one extent, ascending.
    pub(crate) fn of(&self, logical: LogicalExtent) -> &[(K, V)] {
        self.pages.get(logical.0 / PAGE).map_or(&[], |page| &page.entries[page.row(logical)])
    }

    /// The position that a key has among the entries of its extent, or else would have.
    fn find(&self, logical: LogicalExtent, key: K) -> Result<usize, usize> {
        self.of(logical).binary_search_by_key(&key, |entry| entry.0)
    }

    /// The page of an extent, and the index of the extent's first entry in it.
    fn page_mut(&mut self, logical: LogicalExtent) -> (&mut Page<K, V>, usize) {
        let page = self.pages.get_or_insert_with(logical.0 / PAGE, Page::new);
        let first = page.row(logical).start;
        (page, first)
    }

    pub(crate) fn get(&self, logical: LogicalExtent, key: K) -> Option<&V> {
        self.find(logical, key).ok().map(|at| &self.of(logical)[at].1)
    }

    pub(crate) fn get_mut(&mut self, logical: LogicalExtent, key: K) -> Option<&mut V> {
        let at = self.find(logical, key).ok()?;
        let (page, first) = self.page_mut(logical);
        Some(&mut page.entries[first + at].1)
    }

    /// The extents in `range` that have entries, ascending.
    pub(crate) fn extents(&self, range: Range<u32>) -> impl Iterator<Item = LogicalExtent> {
        let end = if self.is_empty() { 0 } else { range.end.div_ceil(PAGE) };
        self.pages.range(range.start / PAGE..end).flat_map(move |(number, page)| {
            let extents = range.start.max(number * PAGE)..range.end.min((number + 1) * PAGE);
            extents.map(LogicalExtent).filter(|logical| !page.row(*logical).is_empty())
        })
    }

    /// All entries, ascending.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (LogicalExtent, K, &V)> {
        self.iter_from(0)
    }

    /// The entries of the extents from `first` on, ascending.
    pub(crate) fn iter_from(&self, first: u32) -> impl Iterator<Item = (LogicalExtent, K, &V)> {
        let end = if self.is_empty() { 0 } else { u32::MAX };
        self.pages.range(first / PAGE..end).flat_map(move |(number, page)| {
            let extents = (first.max(number * PAGE)..(number + 1) * PAGE).map(LogicalExtent);
            extents.flat_map(|logical| {
                page.entries[page.row(logical)]
                    .iter()
                    .map(move |(key, value)| (logical, *key, value))
            })
        })
    }

    /// Returns false and changes nothing if the key already exists.
    pub(crate) fn insert(&mut self, logical: LogicalExtent, key: K, value: V) -> bool {
        let Err(at) = self.find(logical, key) else { return false };
        self.insert_at(logical, at, (key, value));
        true
    }

    /// Appends an entry to those of its extent. With this and [`Self::replace`] the caller chooses the
    /// order, and must not look entries up by key unless it is that of the keys.
    pub(crate) fn push(&mut self, logical: LogicalExtent, key: K, value: V) {
        self.insert_at(logical, self.of(logical).len(), (key, value));
    }

    /// Replaces all entries of an extent.
    pub(crate) fn replace(&mut self, logical: LogicalExtent, entries: &[(K, V)]) {
        let present = self.of(logical).len();
        let (reused, added) = entries.split_at(present.min(entries.len()));
        if reused.len() < present {
            self.remove_range(logical, reused.len()..present);
        }
        if !reused.is_empty() {
            let (page, first) = self.page_mut(logical);
            page.entries[first..][..reused.len()].copy_from_slice(reused);
        }
        for (key, value) in added.iter() {
            self.push(logical, *key, *value);
        }
    }

    fn insert_at(&mut self, logical: LogicalExtent, at: usize, entry: (K, V)) {
        let (page, first) = self.page_mut(logical);
        // Doubling would waste up to half of the memory that snapshots take.
        if page.entries.len() == page.entries.capacity() {
            page.entries.reserve_exact((page.entries.len() / 4).max(4));
        }
        page.entries.insert(first + at, entry);
        for end in page.ends_from(logical) {
            *end += 1;
        }
        self.len += 1;
    }

    pub(crate) fn remove(&mut self, logical: LogicalExtent, key: K) -> Option<V> {
        let at = self.find(logical, key).ok()?;
        let value = self.of(logical)[at].1;
        self.remove_range(logical, at..at + 1);
        Some(value)
    }

    /// Removes the entries of an extent whose keys are not `kept`.
    pub(crate) fn retain(&mut self, logical: LogicalExtent, kept: impl Fn(K) -> bool) {
        let entries =
            Vec::from_iter(self.of(logical).iter().copied().filter(|(key, _)| kept(*key)));
        self.replace(logical, &entries);
    }

    /// Drops some of the entries of a map that is no longer used. Returns false if there were none.
    pub(super) fn drop_some(&mut self) -> bool {
        self.pages.drop_some()
    }

    fn remove_range(&mut self, logical: LogicalExtent, positions: Range<usize>) {
        self.len -= positions.len();
        let (page, first) = self.page_mut(logical);
        page.entries.drain(first + positions.start..first + positions.end);
        for end in page.ends_from(logical) {
            *end -= positions.len() as u32;
        }
        if page.entries.is_empty() {
            self.pages.remove(logical.0 / PAGE);
        } else if page.entries.capacity() > 4 * page.entries.len() {
            page.entries.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn behaves_like_a_btree_map() {
        let mut map = ByExtent::default();
        let mut model = BTreeMap::new();
        let mut random = kit::Rng::from_seed(1);
        for step in 0..20_000 {
            // Keys lie on both sides of page boundaries, and the pages alternately fill and empty.
            let logical =
                LogicalExtent(random.between(1, 3) as u32 * PAGE - 2 + random.below(4) as u32);
            let key = random.below(3) as u8;
            match random.below(10) as u32 + step / 500 % 2 * 7 {
                0..8 => {
                    let new = *model.entry((logical, key)).or_insert(step) == step;
                    assert_eq!(map.insert(logical, key, step), new);
                }
                8..14 => assert_eq!(map.remove(logical, key), model.remove(&(logical, key))),
                _ => {
                    map.retain(logical, |_| false);
                    model.retain(|(of, _), _| *of != logical);
                }
            }
            let expected = model.iter().map(|((logical, key), value)| (*logical, *key, value));
            assert!(map.iter().eq(expected.clone()));
            assert!(
                map.iter_from(logical.0).eq(expected.clone().filter(|entry| entry.0 >= logical))
            );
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
        let mut map = ByExtent::default();
        let logical_range = (0..100_000).map(LogicalExtent);
        assert!(logical_range.clone().all(|logical| map.insert(logical, 0, ())));
        for logical in logical_range {
            map.retain(logical, |_| false);
        }
        assert!(map.is_empty() && map.pages.range(0..u32::MAX).next().is_none());
    }
}
