//! The catalogs that a workload has stored, and the check that a power cut leaves a current one.

/// Catalogs are numbered from 1. Number 0 is the empty catalog of a new pool.
#[derive(Clone, Copy, Debug, Default)]
pub struct Catalogs {
    sent: u64,
    answered: u64,
}

/// The lengths vary between one and four blocks.
fn bytes(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat((number * 701 % 1999) as usize)
}

impl Catalogs {
    /// Returns the number and the bytes of a new catalog.
    pub(crate) fn send(&mut self) -> (u64, Vec<u8>) {
        self.sent += 1;
        (self.sent, bytes(self.sent))
    }

    pub(crate) fn answered(&mut self, number: u64) {
        self.answered = number;
    }

    /// `found` must be the last catalog that was answered, or a later one.
    pub(crate) fn check(&self, found: &[u8]) -> Result<(), String> {
        let current = (self.answered..=self.sent).any(|number| bytes(number) == found);
        current.then_some(()).ok_or_else(|| format!("catalog {} is lost", self.answered))
    }
}
