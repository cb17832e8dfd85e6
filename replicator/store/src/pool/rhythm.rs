//! Foresees a replica's flushes, so that the disk syncs while the answer to a write and the flush behind it travel
//! (docs/decisions/0041-syncing-ahead.md). A wrong guess costs one sync; no promise depends on it.

/// Flushes that must have come as foreseen before a sync is spent on the next one.
const SURE: u8 = 3;
/// One stray write does not end a long habit; two soon after each other do.
const SUREST: u8 = 6;
const MISS: u8 = 3;

/// How many writes a replica gets from one flush to the next.
#[derive(Debug, Default)]
pub(super) struct Rhythm {
    writes: u32,
    usual: u32,
    confidence: u8,
}

impl Rhythm {
    /// A write has finished: is a flush to be expected now? At most once between two flushes.
    pub(super) fn written(&mut self) -> bool {
        self.writes = self.writes.saturating_add(1);
        self.confidence >= SURE && self.writes == self.usual
    }

    pub(super) fn flushed(&mut self) {
        match core::mem::take(&mut self.writes) {
            0 => {}
            writes if writes == self.usual => self.confidence = (self.confidence + 1).min(SUREST),
            writes if self.confidence == 0 => self.usual = writes,
            _ => self.confidence = self.confidence.saturating_sub(MISS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For flushes after so many writes each: after which write each was expected, or 0.
    fn expected<const N: usize>(writes: [u32; N]) -> [u32; N] {
        let mut rhythm = Rhythm::default();
        writes.map(|writes| {
            let at = (1..=writes).filter(|_| rhythm.written()).sum();
            rhythm.flushed();
            at
        })
    }

    #[test]
    fn only_a_habit_is_foreseen() {
        assert_eq!(expected([2, 2, 2, 2, 2, 0, 2]), [0, 0, 0, 0, 2, 0, 2]);
        assert_eq!(expected([1, 1, 1, 1, 1, 1, 1, 900, 1, 5, 1])[6..], [1, 1, 1, 1, 0]);
        assert_eq!(expected([1, 2, 1, 1, 3, 1, 2, 2, 1]), [0; 9]);
    }
}
