//! The faults that break Raft's assumptions: logs that vanish or go back in time, and a majority
//! that stays away (R32).

use crate::rng::Rng;

/// Nodes are given by index. A rollback takes its image when the fault begins, and restores it when
/// the fault ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Accident {
    /// A node loses its Raft log and keeps its pool.
    LoseLog { node: usize },
    /// All nodes lose their Raft logs and keep their pools.
    LoseAllLogs,
    /// A node's Raft log is rolled back, with or without its pool.
    RollBack { node: usize, pool: bool },
    /// All Raft logs are rolled back, and the pools are not.
    RollBackAllLogs,
    /// The nodes whose bit is set in `gone` lose power, and the administrator does not wait for
    /// them. They return when the fault ends.
    LoseMajority { gone: u32 },
}

impl Accident {
    pub(super) fn random(nodes: usize, rng: &mut Rng) -> Self {
        Self::from_dice(rng.below(12), nodes, rng)
    }

    /// Goes through all kinds as `turn` rises. Those that often do not apply come twice.
    pub(super) fn in_turn(turn: u64, nodes: usize, rng: &mut Rng) -> Self {
        const DICE: [u64; 8] = [0, 8, 2, 9, 3, 8, 6, 9];
        Self::from_dice(DICE[turn as usize % DICE.len()], nodes, rng)
    }

    fn from_dice(dice: u64, nodes: usize, rng: &mut Rng) -> Self {
        let node = rng.below(nodes as u64) as usize;
        match dice {
            0..2 => Self::LoseLog { node },
            2 => Self::RollBack { node, pool: false },
            3..6 => Self::RollBack { node, pool: true },
            6 | 7 => Self::LoseAllLogs,
            8 => Self::RollBackAllLogs,
            _ => {
                let survivors = (0..nodes / 2).map(|_| 1 << rng.below(nodes as u64));
                Self::LoseMajority { gone: survivors.fold((1 << nodes) - 1, |all, n| all & !n) }
            }
        }
    }
}
