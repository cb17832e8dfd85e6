//! An ordered map whose keys begin with a piece, laid out like a page table.
//!
//! A first write after a snapshot consults four such maps a dozen times, at a random piece. In B-trees each time is a search
//! through cold nodes, and each insertion moves half a node (decision 50).

use smallvec::SmallVec;

use crate::format::layout::VSlot;

/// Pieces of a page.
const PAGE: usize = 256;
/// The place of a piece without entries: beyond any row.
const NOWHERE: u32 = u32::MAX;

/// Where the rows of consecutive pieces are.
#[derive(Clone, Debug)]
struct Page {
    places: [u32; PAGE],
    /// How many have one; never none.
    taken: u32,
}

/// The entries of a piece, ascending; never none.
#[derive(Clone, Debug)]
struct Row<K, V> {
    vslot: VSlot,
    entries: SmallVec<[(K, V); 1]>,
}

/// Values by piece and `K`. Besides them it takes 1 KiB for each page that has any, and 8 bytes for each page up to the highest
/// piece that it ever had: that must be one of its replica.
#[derive(Clone, Debug)]
pub(crate) struct ByPiece<K, V> {
    pages: Vec<Option<Box<Page>>>,
    /// In no order.
    rows: Vec<Row<K, V>>,
    len: usize,
}

impl<K, V> Default for ByPiece<K, V> {
    fn default() -> Self {
        Self { pages: Vec::new(), rows: Vec::new(), len: 0 }
    }
}

/// The page of a piece, and its number in that.
fn address(vslot: VSlot) -> (usize, usize) {
    (vslot.0 as usize / PAGE, vslot.0 as usize % PAGE)
}

impl<K: Copy + Ord, V> ByPiece<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    fn place(&self, vslot: VSlot) -> Option<usize> {
        let (page, within) = address(vslot);
        let place = self.pages.get(page)?.as_ref()?.places[within];
        (place != NOWHERE).then_some(place as usize)
    }

    /// The place of an entry's row, and its own in that.
    fn find(&self, vslot: VSlot, key: K) -> Option<(usize, usize)> {
        let place = self.place(vslot)?;
        Some((place, self.rows[place].entries.binary_search_by_key(&key, |entry| entry.0).ok()?))
    }

    /// The entries of a piece, ascending.
    pub(crate) fn of(&self, vslot: VSlot) -> &[(K, V)] {
        self.place(vslot).map_or(&[], |place| &self.rows[place].entries)
    }

    pub(crate) fn get(&self, vslot: VSlot, key: K) -> Option<&V> {
        self.find(vslot, key).map(|(place, at)| &self.rows[place].entries[at].1)
    }

    pub(crate) fn get_mut(&mut self, vslot: VSlot, key: K) -> Option<&mut V> {
        self.find(vslot, key).map(|(place, at)| &mut self.rows[place].entries[at].1)
    }

    /// All entries, ascending.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (VSlot, K, &V)> {
        let pages = if self.is_empty() { &[][..] } else { &self.pages };
        let places = pages.iter().flatten().flat_map(|page| &page.places);
        let rows = places.filter_map(|place| self.rows.get(*place as usize));
        rows.flat_map(|row| row.entries.iter().map(|(key, value)| (row.vslot, *key, value)))
    }

    /// False, and nothing changes, if there is such an entry.
    pub(crate) fn insert(&mut self, vslot: VSlot, key: K, value: V) -> bool {
        let place = self.place(vslot).unwrap_or_else(|| self.add_row(vslot));
        let entries = &mut self.rows[place].entries;
        let Err(at) = entries.binary_search_by_key(&key, |entry| entry.0) else { return false };
        entries.insert(at, (key, value));
        self.len += 1;
        true
    }

    fn add_row(&mut self, vslot: VSlot) -> usize {
        let ((page, within), place) = (address(vslot), self.rows.len());
        if page >= self.pages.len() {
            self.pages.resize(page + 1, None);
        }
        let empty = || Box::new(Page { places: [NOWHERE; PAGE], taken: 0 });
        let page = self.pages[page].get_or_insert_with(empty);
        page.places[within] = place as u32;
        page.taken += 1;
        self.rows.push(Row { vslot, entries: SmallVec::new() });
        place
    }

    pub(crate) fn remove(&mut self, vslot: VSlot, key: K) -> Option<V> {
        let (place, at) = self.find(vslot, key)?;
        let (_, value) = self.rows[place].entries.remove(at);
        self.len -= 1;
        if self.rows[place].entries.is_empty() {
            self.remove_piece(vslot);
        }
        Some(value)
    }

    /// Removes all entries of a piece.
    pub(crate) fn remove_piece(&mut self, vslot: VSlot) {
        let Some(place) = self.place(vslot) else { return };
        self.len -= self.rows.swap_remove(place).entries.len();
        if let Some((page, within)) = self.rows.get(place).map(|moved| address(moved.vslot))
            && let Some(page) = &mut self.pages[page]
        {
            page.places[within] = place as u32;
        }
        let (page, within) = address(vslot);
        self.pages[page].take_if(|page| {
            page.places[within] = NOWHERE;
            page.taken -= 1;
            page.taken == 0
        });
        // The rows of a dropped snapshot may have been millions.
        if self.rows.capacity() > 4 * self.rows.len().max(PAGE) {
            self.rows.shrink_to(2 * self.rows.len());
        }
    }
}

/// Of the entries, however they came about.
impl<K: Copy + Ord, V: PartialEq> PartialEq for ByPiece<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Copy + Ord, V: Eq> Eq for ByPiece<K, V> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_is_an_ordered_map() {
        let (mut map, mut model) = (ByPiece::default(), BTreeMap::new());
        let mut random = fastrand::Rng::with_seed(1);
        for step in 0..20_000 {
            // On both sides of the borders of pages, which fill and empty in turns.
            let vslot = VSlot(random.u32(1..4) * PAGE as u32 - 2 + random.u32(..4));
            let key = random.u8(..3);
            match random.u32(..10) + step / 500 % 2 * 7 {
                0..8 => {
                    let new = *model.entry((vslot, key)).or_insert(step) == step;
                    assert_eq!(map.insert(vslot, key, step), new);
                }
                8..14 => assert_eq!(map.remove(vslot, key), model.remove(&(vslot, key))),
                _ => {
                    map.remove_piece(vslot);
                    model.retain(|(of, _), _| *of != vslot);
                }
            }
            let wanted = model.iter().map(|((vslot, key), value)| (*vslot, *key, value));
            assert!(map.iter().eq(wanted.clone()));
            let of_piece = wanted.filter(|entry| entry.0 == vslot).map(|entry| (entry.1, *entry.2));
            assert_eq!(map.of(vslot), of_piece.collect::<Vec<_>>());
            assert_eq!(map.get(vslot, key), model.get(&(vslot, key)));
            assert_eq!(map.get_mut(vslot, key), model.get_mut(&(vslot, key)));
            assert_eq!(map.len(), model.len());
        }
    }

    #[test]
    fn what_is_removed_gives_its_memory_back() {
        let (mut map, pieces) = (ByPiece::default(), (0..100_000).map(VSlot));
        assert!(pieces.clone().all(|vslot| map.insert(vslot, 0, ())));
        assert_ne!(map, ByPiece::default());
        assert_eq!(map.pages.len(), pieces.len().div_ceil(PAGE));
        for vslot in pieces {
            let before = map.rows.capacity();
            map.remove_piece(vslot);
            let after = map.rows.capacity();
            assert!(after <= 4 * map.len().max(PAGE));
            assert!(after == before || after <= before / 2, "rows are moved for little");
        }
        assert!(map.is_empty() && map.pages.iter().all(Option::is_none));
        assert_eq!(map, ByPiece::default());
    }
}
