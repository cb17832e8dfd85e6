//! Decides from the members' reports which content of each block is right. This module sends no requests.

use crate::core::Mask;
use wire::{Block, Digest};

/// The state of a member's blocks in one version of a region.
pub(super) struct Report {
    pub member: usize,
    /// No entry is [`Block::Shared`].
    pub blocks: Vec<Block>,
}

/// A block that `targets` must get from `source`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Repair {
    pub block: usize,
    pub source: usize,
    pub digest: Digest,
    pub targets: Mask,
}

/// A block that is unverified on `targets`, while only a member that has lost it knows its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChecksumRepair {
    pub block: usize,
    pub crc: u32,
    pub targets: Mask,
}

/// What the reports show. Blocks are counted from the start of the region.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Findings {
    pub repairs: Vec<Repair>,
    pub checksums: Vec<ChecksumRepair>,
    /// The blocks that no member can read.
    pub lost: Vec<usize>,
    /// The blocks that differ, while no checksum says which content is right.
    pub different: Vec<usize>,
    /// The members with unverified blocks.
    pub unverified: Mask,
}

/// Judges each block. All `reports` must have the same length.
pub(super) fn judge(reports: &[Report]) -> Findings {
    let mut findings = Findings::default();
    let blocks = reports.first().map_or(0, |report| report.blocks.len());
    for block in 0..blocks {
        judge_block(reports, block, &mut findings);
    }
    findings
}

/// Each member with its state of `block`.
fn states(reports: &[Report], block: usize) -> impl Iterator<Item = (usize, Block)> {
    reports.iter().map(move |report| (report.member, report.blocks[block]))
}

fn judge_block(reports: &[Report], block: usize, findings: &mut Findings) {
    // A verified block outranks unverified ones.
    let is_any_verified =
        states(reports, block).any(|(_, state)| matches!(state, Block::Verified(_)));
    let mut candidates = states(reports, block).filter_map(|(member, state)| match state {
        Block::Verified(digest) => Some((member, digest)),
        Block::Unverified(digest) if !is_any_verified => Some((member, digest)),
        _ => None,
    });
    let Some((source, digest)) = candidates.next() else {
        findings.lost.push(block);
        return;
    };
    let is_unanimous = candidates.all(|(_, other)| other == digest);

    let mut unverified = Mask::default();
    let mut targets = Mask::default();
    let mut expected = None;
    for (member, state) in states(reports, block) {
        match state {
            Block::Unverified(_) => unverified.add(member),
            Block::Damaged { expected: Some(crc) } => expected = Some(crc),
            _ => {}
        }
        if state.digest() != Some(digest) {
            targets.add(member);
        }
    }
    findings.unverified = findings.unverified.with(unverified);

    // A member that cannot read the block may still know its checksum, and so confirm unverified content.
    let is_confirmed = is_any_verified || (is_unanimous && expected == Some(digest.crc));
    // A crash may have hidden the very damage that another member still knows about.
    let is_doubted = !is_confirmed && states(reports, block).any(|(_, state)| state == Block::Lost);
    if !is_confirmed && let Some(crc) = expected {
        findings.checksums.push(ChecksumRepair { block, crc, targets: unverified });
    } else if is_doubted || !is_unanimous {
        findings.different.push(block);
    } else if !targets.is_empty() {
        findings.repairs.push(Repair { block, source, digest, targets });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Block::{Lost, Unverified, Verified};

    const A: Digest = Digest { crc: 10, hash: 1 };
    /// Blocks that end with their own CRC all have the same one.
    const B: Digest = Digest { crc: 10, hash: 2 };
    const DAMAGED: Block = Block::Damaged { expected: None };

    #[test]
    fn a_trusted_checksum_decides() {
        let table: [(&[Block], &str); 12] = [
            (&[Verified(A), Verified(A)], "right"),
            (&[Unverified(A), Unverified(A)], "right"),
            (&[Unverified(A)], "right"),
            (&[DAMAGED, Verified(A), Lost], "[0, 2] from 1"),
            (&[Unverified(B), Verified(A)], "[0] from 1"),
            (&[Unverified(B), Unverified(B), Verified(A)], "[0, 1] from 2"),
            (&[Unverified(A), DAMAGED], "[1] from 0"),
            (&[Verified(A), Verified(B), DAMAGED], "different"),
            (&[Unverified(A), Unverified(B)], "different"),
            (&[Unverified(A), Lost], "different"),
            (&[Unverified(A), Block::Damaged { expected: Some(11) }], "checksum"),
            (&[DAMAGED, Lost], "lost"),
        ];
        for (states, expected) in table {
            let reports: Vec<Report> = states
                .iter()
                .enumerate()
                .map(|(member, state)| Report { member, blocks: vec![*state] })
                .collect();
            let findings = judge(&reports);
            let verdict = match (&findings.repairs[..], &findings.lost[..], &findings.different[..])
            {
                ([], [], []) if findings.checksums.len() == 1 => "checksum".to_owned(),
                ([], [], []) => "right".to_owned(),
                ([], [0], []) => "lost".to_owned(),
                ([], [], [0]) => "different".to_owned(),
                ([repair], [], []) => {
                    format!("{:?} from {}", Vec::from_iter(repair.targets.iter()), repair.source)
                }
                _ => format!("{findings:?}"),
            };
            assert_eq!(verdict, expected, "{states:?}");
        }
    }
}
