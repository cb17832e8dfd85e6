//! A set of a pool's slots, one bit for each: a large pool has millions.

use crate::format::layout::Slot;

#[derive(Debug)]
pub(super) struct SlotSet {
    words: Vec<u64>,
    len: u32,
    /// No word before this one has a member.
    lowest: usize,
}

impl SlotSet {
    /// An empty one, of a pool with so many `slots`.
    pub(super) fn new(slots: u32) -> Self {
        let words = (slots as usize).div_ceil(64);
        Self { words: vec![0; words], len: 0, lowest: words }
    }

    pub(super) fn len(&self) -> u32 {
        self.len
    }

    pub(super) fn contains(&self, slot: Slot) -> bool {
        let (word, bit) = place(slot);
        self.words.get(word).is_some_and(|word| word & bit != 0)
    }

    pub(super) fn insert(&mut self, slot: Slot) {
        let (word, bit) = place(slot);
        self.len += u32::from(!self.contains(slot));
        self.words[word] |= bit;
        self.lowest = self.lowest.min(word);
    }

    pub(super) fn remove(&mut self, slot: Slot) {
        let (word, bit) = place(slot);
        self.len -= u32::from(self.contains(slot));
        self.words[word] &= !bit;
    }

    /// The lowest member.
    pub(super) fn first(&mut self) -> Option<Slot> {
        if self.len == 0 {
            return None;
        }
        let first = self.first_from(Slot(self.lowest as u32 * 64))?;
        self.lowest = place(first).0;
        Some(first)
    }

    /// The lowest member that is not below `from`.
    pub(super) fn first_from(&self, from: Slot) -> Option<Slot> {
        let (start, bit) = place(from);
        let (head, rest) = self.words.get(start..)?.split_first()?;
        let words = std::iter::once(head & !(bit - 1)).chain(rest.iter().copied());
        let (word, bits) = (start as u32..).zip(words).find(|(_, bits)| *bits != 0)?;
        Some(Slot(word * 64 + bits.trailing_zeros()))
    }
}

fn place(slot: Slot) -> (usize, u64) {
    (slot.0 as usize / 64, 1 << (slot.0 % 64))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn it_agrees_with_a_tree() {
        let (mut set, mut tree) = (SlotSet::new(192), BTreeSet::new());
        for n in 0..3000_u32 {
            let slot = Slot(n * n / 7 % 192);
            match n % 7 {
                0..=2 => {
                    set.insert(slot);
                    tree.insert(slot);
                }
                3 => {
                    set.remove(slot);
                    tree.remove(&slot);
                }
                _ => tree.pop_first().into_iter().for_each(|first| set.remove(first)),
            }
            assert_eq!((set.len() as usize, set.first()), (tree.len(), tree.first().copied()));
            let from = Slot(n % 200);
            assert_eq!(set.first_from(from), tree.range(from..).next().copied());
        }
    }
}
