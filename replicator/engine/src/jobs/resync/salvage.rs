//! Plans the copy of a range with bad blocks, block by block, so that a lost block costs only that block
//! (docs/decisions/0091-checks-and-lost-blocks.md). This module sends no requests.

use types::{SECTOR, crc32c_append};
use wire::Block;

/// What has to happen to one block of the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Keep,
    /// From this member.
    Copy(usize),
    MarkLost,
    /// The target's block has the checksum of the lost one, but may be older. It is read, and kept
    /// unless it [`contains_own_crc`].
    Inspect,
    /// The source gets the target's block instead.
    CopyBack,
}

/// Plans one block, given its state on each source. If `is_target_valid`, the target has all acknowledged
/// writes, although it may differ in others.
pub(super) fn plan(sources: &[(usize, Block)], target: Block, is_target_valid: bool) -> Action {
    let expected = sources.iter().find_map(|(_, block)| match block {
        Block::Damaged { expected } => *expected,
        _ => None,
    });
    let readable = sources.iter().filter(|(_, block)| match block {
        Block::Unverified(digest) => expected.is_none_or(|crc| crc == digest.crc),
        block => block.digest().is_some(),
    });
    // A verified block outranks unverified ones.
    let best = readable.min_by_key(|(_, block)| matches!(block, Block::Unverified(_)));
    if let Some((source, block)) = best {
        return if block.digest() == target.digest() {
            Action::Keep
        } else {
            Action::Copy(*source)
        };
    }
    // A returning replica may have the only intact copy.
    match target.digest() {
        Some(digest) if expected == Some(digest.crc) && is_target_valid => Action::Keep,
        Some(digest) if expected == Some(digest.crc) => Action::Inspect,
        // A later repair could not store it, because it may contradict the source's checksum.
        Some(_) if is_target_valid => Action::CopyBack,
        None if target == Block::Lost => Action::Keep,
        _ => Action::MarkLost,
    }
}

/// Whether a record that starts at a sector of `block` is followed by its own CRC32C, as in PostgreSQL's
/// pg_control, or by the complement of that, as in ext4's superblock. The CRC32C of the whole block is
/// then the same for every version of the record.
pub(super) fn contains_own_crc(block: &[u8]) -> bool {
    for start in (0..block.len()).step_by(SECTOR as usize) {
        let (words, _) = block[start..].as_chunks::<4>();
        let mut crc = 0;
        for bytes in words {
            let word = u32::from_le_bytes(*bytes);
            // Runs of zeros or ones match without being checksums.
            let is_padding = word == 0 || word == u32::MAX;
            if !is_padding && (word == crc || word == !crc) {
                return true;
            }
            crc = crc32c_append(crc, bytes);
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use Block::{Lost, Unverified, Verified};
    use wire::Digest;

    #[test]
    fn blocks_whose_versions_share_a_checksum_are_recognised() {
        let pg_control = (0..288, 0);
        let ext4_superblock = (1024..2044, u32::MAX);
        for (record, complement) in [pg_control, ext4_superblock] {
            let [old, mut new] = [1, 2].map(|version| {
                let mut block = [0; 4096];
                block[record.clone()].fill(version);
                let crc = types::crc32c(&block[record.clone()]) ^ complement;
                block[record.end..][..4].copy_from_slice(&crc.to_le_bytes());
                block
            });
            assert_eq!(types::crc32c(&old), types::crc32c(&new));
            assert!(contains_own_crc(&old));
            new[record.end] ^= 1;
            assert!(!contains_own_crc(&new));
        }
        for byte in [0, 7, 0xff] {
            assert!(!contains_own_crc(&[byte; 4096]));
        }
    }

    #[test]
    fn only_a_block_that_no_replica_has_is_marked_as_lost() {
        let right = Digest { crc: 10, hash: 1 };
        let old = Digest { crc: 20, hash: 2 };
        let damaged = Block::Damaged { expected: Some(right.crc) };
        let table: [(&[Block], Block, bool, Action); 11] = [
            (&[Verified(right)], Unverified(right), false, Action::Keep),
            (&[Verified(right)], Lost, false, Action::Copy(0)),
            (&[damaged, Verified(right)], Verified(old), false, Action::Copy(1)),
            (&[Unverified(old), Verified(right)], damaged, false, Action::Copy(1)),
            (&[damaged], Verified(right), true, Action::Keep),
            (&[damaged], Verified(right), false, Action::Inspect),
            (&[damaged, Unverified(old)], Verified(right), false, Action::Inspect),
            (&[damaged], Verified(old), false, Action::MarkLost),
            (&[damaged], Verified(old), true, Action::CopyBack),
            // Its checksum could be forgotten after a crash.
            (&[damaged], damaged, true, Action::MarkLost),
            (&[Lost], Lost, false, Action::Keep),
        ];
        for (sources, target, is_target_valid, expected) in table {
            let sources: Vec<_> = sources.iter().copied().enumerate().collect();
            assert_eq!(plan(&sources, target, is_target_valid), expected, "{sources:?} {target:?}");
        }
    }
}
