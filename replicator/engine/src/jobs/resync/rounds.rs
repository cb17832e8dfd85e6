//! Recognises a resync that snapshots outrun (R27). A *round* transfers the snapshots that existed when it
//! began, and those that were taken meanwhile need another one.

use std::collections::BTreeSet;
use types::SnapshotId;

/// If the resync is twice as fast as the writes, a sixteenth of its work is left after these rounds.
const MAX_ROUNDS: u32 = 4;

#[derive(Default)]
pub(super) struct Rounds {
    count: u32,
    /// The snapshots that the current round transfers.
    snapshots: BTreeSet<SnapshotId>,
    /// The number of regions that the current round took over from the one before.
    carried_over: usize,
}

impl Rounds {
    /// The resync turns to `snapshot`, one of `all` that the source has. The previous transfer was
    /// interrupted with `carried_over` regions left, or completed.
    pub fn transfer_begins(
        &mut self,
        snapshot: SnapshotId,
        all: impl Iterator<Item = SnapshotId>,
        carried_over: usize,
    ) {
        if self.snapshots.contains(&snapshot) {
            return;
        }
        // A long copy whose snapshots expire under it is still advancing.
        let is_advancing = carried_over > 0 && carried_over < self.carried_over;
        if !is_advancing {
            self.count += 1;
        }
        self.snapshots = all.collect();
        self.carried_over = carried_over;
    }

    pub fn is_outrun(&self) -> bool {
        self.count > MAX_ROUNDS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rounds_that_gain_no_ground_count() {
        let id = |number: u8| SnapshotId::from_bytes([number; 16]);
        // The regions that each transfer takes over, and how many snapshots are waiting.
        let table = [
            ([0; 8], 1, true),
            ([0; 8], 8, false),
            ([0, 70, 60, 50, 40, 30, 20, 10], 1, false),
            ([0, 70, 70, 70, 70, 70, 70, 70], 1, true),
        ];
        for (carried_over, waiting, is_outrun) in table {
            let mut rounds = Rounds::default();
            for (number, regions) in (0..).zip(carried_over) {
                rounds.transfer_begins(id(number), (number..number + waiting).map(id), regions);
            }
            assert_eq!(rounds.is_outrun(), is_outrun, "{carried_over:?} {waiting}");
        }
    }
}
