//! The list of damaged blocks in the spare words at the end of a checksum page
//! (docs/internals/decisions/repair.md).
//!
//! A crash makes the checksums of recently written regions unknown. An entry names the damaged content,
//! so it needs no ordering with writes: a block that has been overwritten no longer matches it.
//!
//! ```text
//! IN_USE + index of the block's word | that word | CRC32C of the damaged content
//! ```

const ENTRY_WORDS: usize = 3;
/// Spare words that were never used are 0 or 1.
const IN_USE: u32 = 1 << 16;

/// A block whose content has failed its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KnownDamage {
    /// The index of the block's word in its page.
    pub(crate) index: u16,
    pub(crate) expected: u32,
    pub(crate) found: u32,
}

/// The number of entries that fit.
pub(crate) fn capacity(spare: &[u32]) -> usize {
    spare.len() / ENTRY_WORDS
}

pub(crate) fn decode(spare: &[u32]) -> impl Iterator<Item = KnownDamage> {
    let in_use = spare.chunks_exact(ENTRY_WORDS).filter(|entry| entry[0] & IN_USE != 0);
    in_use.map(|entry| KnownDamage { index: entry[0] as u16, expected: entry[1], found: entry[2] })
}

/// Stores the first `entries`, as many as fit.
pub(crate) fn encode(entries: &[KnownDamage], spare: &mut [u32]) {
    spare.fill(0);
    for (words, entry) in spare.chunks_exact_mut(ENTRY_WORDS).zip(entries) {
        words.copy_from_slice(&[IN_USE | u32::from(entry.index), entry.expected, entry.found]);
    }
}

/// The word of the block with this `index`, if `entries` list its content, which has this CRC.
pub(crate) fn expected(
    mut entries: impl Iterator<Item = KnownDamage>,
    index: u16,
    crc: u32,
) -> Option<u32> {
    entries.find(|entry| entry.index == index && entry.found == crc).map(|entry| entry.expected)
}
