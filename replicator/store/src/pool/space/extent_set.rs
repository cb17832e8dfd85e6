//! A bitmap of physical extents. A large pool has millions of them.

use crate::format::layout::PhysicalExtent;

#[derive(Debug, Default)]
pub(super) struct ExtentSet {
    words: Vec<u64>,
    len: u32,
    /// No word before this one has a member.
    lowest: usize,
}

impl ExtentSet {
    /// Extends the set to a pool with this many extents.
    pub(super) fn grow(&mut self, extents: u32) {
        self.words.resize((extents as usize).div_ceil(64), 0);
    }

    pub(super) fn len(&self) -> u32 {
        self.len
    }

    pub(super) fn contains(&self, physical: PhysicalExtent) -> bool {
        let (word, bit) = place(physical);
        self.words.get(word).is_some_and(|word| word & bit != 0)
    }

    pub(super) fn insert(&mut self, physical: PhysicalExtent) {
        let (word, bit) = place(physical);
        self.len += u32::from(!self.contains(physical));
        self.words[word] |= bit;
        self.lowest = self.lowest.min(word);
    }

    pub(super) fn remove(&mut self, physical: PhysicalExtent) {
        let (word, bit) = place(physical);
        self.len -= u32::from(self.contains(physical));
        self.words[word] &= !bit;
    }

    /// The lowest member.
    pub(super) fn first(&mut self) -> Option<PhysicalExtent> {
        if self.len == 0 {
            return None;
        }
        let first = self.first_from(PhysicalExtent(self.lowest as u32 * 64))?;
        self.lowest = place(first).0;
        Some(first)
    }

    /// The lowest member that is not below `from`.
    pub(super) fn first_from(&self, from: PhysicalExtent) -> Option<PhysicalExtent> {
        let (start, bit) = place(from);
        let (head, rest) = self.words.get(start..)?.split_first()?;
        let words = std::iter::once(head & !(bit - 1)).chain(rest.iter().copied());
        let (word, bits) = (start as u32..).zip(words).find(|(_, bits)| *bits != 0)?;
        Some(PhysicalExtent(word * 64 + bits.trailing_zeros()))
    }
}

fn place(physical: PhysicalExtent) -> (usize, u64) {
    (physical.0 as usize / 64, 1 << (physical.0 % 64))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn behaves_like_a_btree_set() {
        let mut set = ExtentSet::default();
        let mut tree = BTreeSet::new();
        set.grow(192);
        for n in 0..3000_u32 {
            let physical = PhysicalExtent(n * n / 7 % 192);
            match n % 7 {
                0..=2 => {
                    set.insert(physical);
                    tree.insert(physical);
                }
                3 => {
                    set.remove(physical);
                    tree.remove(&physical);
                }
                _ => {
                    if let Some(first) = tree.pop_first() {
                        set.remove(first);
                    }
                }
            }
            assert_eq!((set.len() as usize, set.first()), (tree.len(), tree.first().copied()));
            let from = PhysicalExtent(n % 200);
            assert_eq!(set.first_from(from), tree.range(from..).next().copied());
        }
    }
}
