//! A hash of everything that a store does, to show that a refactoring does not change behavior.

use std::fmt::Debug;

use store::{Output, Store};
use types::{EngineInstance, content_hash};

/// Records only if `HOLDFAST_HASHES` is set, because hashing every byte is slow.
pub struct Trace(Option<u128>);

impl Trace {
    pub fn from_env() -> Self {
        Self(std::env::var_os("HOLDFAST_HASHES").map(|_| 0))
    }

    pub fn hash(&self) -> Option<u128> {
        self.0
    }

    /// Adds an event and its data to the hash.
    pub fn note(&mut self, what: impl Debug, data: &[u8]) {
        let Some(hash) = &mut self.0 else { return };
        for bytes in [kit::numbers_in(what).as_bytes(), data] {
            *hash = content_hash(EngineInstance::from_bytes(hash.to_le_bytes()), bytes);
        }
    }

    /// Adds the outputs of a step and the store's statistics after it. The data of a reply is
    /// covered by its CRC.
    pub fn step(&mut self, store: &Store, outputs: &[Output]) {
        if self.0.is_none() {
            return;
        }
        for output in outputs {
            match output {
                Output::Write { data, .. } => self.note(output, data.as_slice()),
                _ => self.note(output, &[]),
            }
        }
        self.note((store.stats(), store.replicas()), &[]);
    }
}
