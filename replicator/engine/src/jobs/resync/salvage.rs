//! Plans the copy of a range with bad blocks, block by block, so that a lost block costs only that block
//! (docs/decisions/0091-checks-and-lost-blocks.md). This module sends no requests.

use wire::Block;

/// What has to happen to one block of the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Keep,
    /// From this member.
    Copy(usize),
    MarkLost,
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
    if let Some((source, block)) =
        readable.min_by_key(|(_, block)| matches!(block, Block::Unverified(_)))
    {
        return if block.digest() == target.digest() {
            Action::Keep
        } else {
            Action::Copy(*source)
        };
    }
    // A returning replica may have the only intact copy.
    match target.digest() {
        Some(digest) if expected == Some(digest.crc) => Action::Keep,
        // A later repair could not store it, because it may contradict the source's checksum.
        Some(_) if is_target_valid => Action::CopyBack,
        None if target == Block::Lost => Action::Keep,
        _ => Action::MarkLost,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Block::{Lost, Unverified, Verified};
    use wire::Digest;

    #[test]
    fn only_a_block_that_no_replica_has_is_marked_as_lost() {
        let right = Digest { crc: 10, hash: 1 };
        let old = Digest { crc: 20, hash: 2 };
        let damaged = Block::Damaged { expected: Some(right.crc) };
        let table: [(&[Block], Block, bool, Action); 10] = [
            (&[Verified(right)], Unverified(right), false, Action::Keep),
            (&[Verified(right)], Lost, false, Action::Copy(0)),
            (&[damaged, Verified(right)], Verified(old), false, Action::Copy(1)),
            (&[Unverified(old), Verified(right)], damaged, false, Action::Copy(1)),
            (&[damaged], Verified(right), false, Action::Keep),
            (&[damaged, Unverified(old)], Verified(right), false, Action::Keep),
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
