//! Plans the copy of a range with bad blocks, block by block, so that a lost block costs only that block
//! (docs/internals/decisions/lost-blocks.md). This module sends no requests.
//!
//! If no source can read a block, the target may have its last intact copy, or an older version. The copy is
//! used if it is known to be current, and overwritten if it is known not to be. Otherwise it is left as it is,
//! and the target stays outside the ISR (R37).

use types::plant::{Bug, planted};
use types::{SECTOR, crc32c_append};
use wire::{Block, Digest};

/// What has to happen to one block of the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Keep,
    /// From this member.
    Copy(usize),
    /// The marker gets the lost block's checksum, by which a returning replica's copy can be recognised.
    MarkLost {
        expected: Option<u32>,
    },
    /// The target's block is current. The sources are repaired from it.
    Supply,
    /// The target's block has this checksum, as the lost one had. It is supplied unless it
    /// [`contains_own_crc`], and so may be older.
    Inspect {
        crc: u32,
    },
    /// The target's block replaces a write that was never acknowledged, and that the source has lost.
    CopyBack,
    /// The target's block may be the last intact copy, or an older version.
    Withhold,
}

/// What the target's past says about all its blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum History {
    /// It has never been in sync.
    New,
    /// It has left the ISR, and may have missed writes since.
    Returning,
    /// It has all acknowledged writes, although it may differ in others.
    Complete,
}

/// One block of one source.
#[derive(Clone, Copy, Debug)]
pub(super) struct SourceBlock {
    pub member: usize,
    pub state: Block,
    /// The target was in sync when this source's pool was opened; see [`wire::Request::OpeningMark`].
    pub opened_with_target: bool,
}

impl SourceBlock {
    /// Whether the block has not been written since the target was in sync.
    fn predates_departure(&self) -> bool {
        self.opened_with_target
            && matches!(self.state, Block::Damaged { expected: None } | Block::Lost)
    }
}

/// Plans one block, given its state on each source and on the target.
pub(super) fn plan(sources: &[SourceBlock], target: Block, history: History) -> Action {
    let expected = sources.iter().find_map(|source| match source.state {
        Block::Damaged { expected } => expected,
        _ => None,
    });
    if let Some(source) = best_source(sources, expected) {
        let is_equal = source.state.digest() == target.digest();
        return if is_equal { Action::Keep } else { Action::Copy(source.member) };
    }
    plan_without_source(sources, target, history, expected)
}

/// The source to read the block from. `expected` is its checksum, if a source that has lost it knows that.
fn best_source(sources: &[SourceBlock], expected: Option<u32>) -> Option<&SourceBlock> {
    let readable = sources.iter().filter(|source| match source.state {
        Block::Unverified(digest) => expected.is_none_or(|crc| crc == digest.crc),
        state => state.digest().is_some(),
    });
    // A verified block outranks unverified ones.
    readable.min_by_key(|source| matches!(source.state, Block::Unverified(_)))
}

/// Plans a block that no source can read, so that the target's copy may be the last one (R37).
fn plan_without_source(
    sources: &[SourceBlock],
    target: Block,
    history: History,
    expected: Option<u32>,
) -> Action {
    let Some(digest) = target.digest() else {
        let is_marked = target == Block::Lost && expected.is_none();
        return if is_marked { Action::Keep } else { Action::MarkLost { expected } };
    };
    if expected.is_some_and(|crc| crc != digest.crc) {
        // A repair could not store the target's block, which contradicts the source's checksum.
        let is_complete = history == History::Complete;
        return if is_complete { Action::CopyBack } else { Action::MarkLost { expected } };
    }
    if history == History::Complete {
        return Action::Supply;
    }
    if planted(Bug::MarkIntactAsLost) && expected.is_none() {
        return Action::MarkLost { expected };
    }
    if sources.iter().any(SourceBlock::predates_departure) {
        return Action::Supply;
    }
    match expected {
        Some(crc) => Action::Inspect { crc },
        // Zeros are what an administrator would get in place of the lost block anyway.
        None if digest == Digest::ZEROS => Action::MarkLost { expected },
        None => unproved(history, expected),
    }
}

/// The action for a block of the target that may or may not be current.
pub(super) fn unproved(history: History, expected: Option<u32>) -> Action {
    // A new replica has only what a seed or an earlier snapshot has too.
    if history == History::New { Action::MarkLost { expected } } else { Action::Withhold }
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

    const RIGHT: Digest = Digest { crc: 10, hash: 1 };
    const OLD: Digest = Digest { crc: 20, hash: 2 };
    const DAMAGED: Block = Block::Damaged { expected: Some(RIGHT.crc) };
    /// A crash has taken its checksum.
    const UNREADABLE: Block = Block::Damaged { expected: None };
    const MARK: Action = Action::MarkLost { expected: Some(RIGHT.crc) };
    const MARK_UNKNOWN: Action = Action::MarkLost { expected: None };
    const INSPECT: Action = Action::Inspect { crc: RIGHT.crc };

    fn sources(states: &[Block], opened_with_target: bool) -> Vec<SourceBlock> {
        let numbered = states.iter().copied().enumerate();
        numbered.map(|(member, state)| SourceBlock { member, state, opened_with_target }).collect()
    }

    #[test]
    fn a_block_of_the_target_is_overwritten_only_if_it_cannot_be_the_last_copy() {
        use History::{Complete, New, Returning};
        let table: [(&[Block], Block, History, Action); 18] = [
            (&[Verified(RIGHT)], Unverified(RIGHT), Returning, Action::Keep),
            (&[Verified(RIGHT)], Lost, Returning, Action::Copy(0)),
            (&[DAMAGED, Verified(RIGHT)], Verified(OLD), Returning, Action::Copy(1)),
            (&[Unverified(OLD), Verified(RIGHT)], DAMAGED, Returning, Action::Copy(1)),
            (&[DAMAGED], Verified(RIGHT), Complete, Action::Supply),
            (&[DAMAGED], Verified(RIGHT), Returning, INSPECT),
            (&[DAMAGED, Unverified(OLD)], Verified(RIGHT), Returning, INSPECT),
            (&[Lost, DAMAGED], Verified(RIGHT), Returning, INSPECT),
            (&[DAMAGED], Verified(OLD), Returning, MARK),
            (&[DAMAGED], Verified(OLD), Complete, Action::CopyBack),
            // Its checksum could be forgotten after a crash.
            (&[DAMAGED], DAMAGED, Complete, MARK),
            (&[DAMAGED], Lost, Returning, MARK),
            (&[Lost], Lost, Returning, Action::Keep),
            (&[UNREADABLE], Unverified(RIGHT), Complete, Action::Supply),
            (&[UNREADABLE], Unverified(RIGHT), Returning, Action::Withhold),
            (&[Lost], Verified(RIGHT), Returning, Action::Withhold),
            (&[Lost], Verified(Digest::ZEROS), Returning, MARK_UNKNOWN),
            (&[Lost], Verified(OLD), New, MARK_UNKNOWN),
        ];
        for (states, target, history, expected) in table {
            let action = plan(&sources(states, false), target, history);
            assert_eq!(action, expected, "{states:?} {target:?} {history:?}");
        }
    }

    #[test]
    fn a_block_that_was_not_written_since_a_common_crash_is_supplied() {
        let table: [(&[Block], Block, Action); 5] = [
            (&[UNREADABLE], Unverified(RIGHT), Action::Supply),
            (&[Lost], Verified(RIGHT), Action::Supply),
            // A checksum shows that the block may have been written since.
            (&[DAMAGED], Unverified(RIGHT), INSPECT),
            (&[DAMAGED], Unverified(OLD), MARK),
            (&[UNREADABLE, DAMAGED], Unverified(OLD), MARK),
        ];
        for (states, target, expected) in table {
            let action = plan(&sources(states, true), target, History::Returning);
            assert_eq!(action, expected, "{states:?} {target:?}");
        }
    }
}
