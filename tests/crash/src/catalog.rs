//! The catalogs that a workload has stored, and the check that a power cut leaves a current one.

use store::Admin;

/// Catalogs are numbered from 1. Number 0 is the empty catalog of a new pool.
#[derive(Clone, Copy, Debug, Default)]
pub struct Catalogs {
    sent: u64,
    answered: u64,
}

/// The lengths vary between one and four blocks.
fn part(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat((number * 701 % 1999) as usize)
}

/// Each third catalog replaces its predecessor, and the others extend theirs.
fn bytes(number: u64) -> Vec<u8> {
    (number - number % 3..=number).flat_map(part).collect()
}

impl Catalogs {
    /// Returns the number of a new catalog, and the request that stores it.
    pub(crate) fn send(&mut self) -> (u64, Admin) {
        self.sent += 1;
        let bytes = part(self.sent);
        (
            self.sent,
            if self.sent.is_multiple_of(3) {
                Admin::SetCatalog { bytes }
            } else {
                Admin::AppendCatalog { bytes }
            },
        )
    }

    /// The last catalogs may have been lost, so the next one must not extend them.
    pub(crate) fn reopened(&mut self) {
        self.sent += 2 - self.sent % 3;
    }

    pub(crate) fn answered(&mut self, number: u64) {
        self.answered = number;
    }

    /// `found` must be the last catalog that was answered, or a later one.
    pub(crate) fn check(&self, found: &[u8]) -> Result<(), String> {
        let current = (self.answered..=self.sent).any(|number| bytes(number) == found);
        if current {
            return Ok(());
        }
        let (words, _) = found.as_chunks();
        let mut parts: Vec<u64> = words.iter().copied().map(u64::from_le_bytes).collect();
        parts.dedup();
        Err(format!("catalog {} is lost; the pool has the parts {parts:?}", self.answered))
    }
}
