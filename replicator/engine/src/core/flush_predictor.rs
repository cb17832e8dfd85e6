//! Predicts the user's flushes, so that the write before one can be made durable at once, and the flush
//! needs no message (docs/internals/decisions/replication.md). A wrong prediction makes one write
//! wait for a sync, and correctness never depends on it.

/// The number of correct predictions required before one is acted on.
const MIN_CONFIDENCE: u8 = 3;
/// With this cap and [`MISS_PENALTY`], one irregular flush does not stop the predictions, but two
/// in short succession do.
const MAX_CONFIDENCE: u8 = 6;
const MISS_PENALTY: u8 = 3;

/// Learns how many writes the user sends between two flushes.
#[derive(Debug, Default)]
pub(super) struct FlushPredictor {
    writes: u32,
    usual: u32,
    confidence: u8,
}

impl FlushPredictor {
    /// Counts a write, and returns whether a flush is expected after it. True at most once
    /// between two flushes.
    pub(super) fn written(&mut self) -> bool {
        self.writes = self.writes.saturating_add(1);
        self.confidence >= MIN_CONFIDENCE && self.writes == self.usual
    }

    /// Whether the last write was the first one after a flush.
    pub(super) fn follows_flush(&self) -> bool {
        self.writes == 1 && self.usual > 0
    }

    pub(super) fn flushed(&mut self) {
        match core::mem::take(&mut self.writes) {
            0 => {}
            writes if writes == self.usual => {
                self.confidence = (self.confidence + 1).min(MAX_CONFIDENCE)
            }
            writes if self.confidence == 0 => self.usual = writes,
            _ => self.confidence = self.confidence.saturating_sub(MISS_PENALTY),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the number of writes before each flush. Returns the write after which each flush was
    /// predicted, or 0.
    fn expected<const N: usize>(writes: [u32; N]) -> [u32; N] {
        let mut flush_predictor = FlushPredictor::default();
        writes.map(|writes| {
            let at = (1..=writes).filter(|_| flush_predictor.written()).sum();
            flush_predictor.flushed();
            at
        })
    }

    #[test]
    fn only_regular_flushes_are_predicted() {
        assert_eq!(expected([2, 2, 2, 2, 2, 0, 2]), [0, 0, 0, 0, 2, 0, 2]);
        assert_eq!(expected([1, 1, 1, 1, 1, 1, 1, 900, 1, 5, 1])[6..], [1, 1, 1, 1, 0]);
        assert_eq!(expected([1, 2, 1, 1, 3, 1, 2, 2, 1]), [0; 9]);
    }
}
