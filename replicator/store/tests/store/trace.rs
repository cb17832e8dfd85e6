//! A hash of all that a store does, to show that a change of its structure changes nothing else.

use std::fmt::Debug;

use store::{Output, Store};
use types::{ContentHash, EngineInstance};

/// Takes note only if `HOLDFAST_HASHES` is set: hashing every byte takes time.
pub struct Trace(Option<u128>);

impl Trace {
    pub fn from_env() -> Self {
        Self(std::env::var_os("HOLDFAST_HASHES").map(|_| 0))
    }

    pub fn hash(&self) -> Option<u128> {
        self.0
    }

    /// Something happened, with these bytes.
    pub fn note(&mut self, what: impl Debug, data: &[u8]) {
        let Some(hash) = &mut self.0 else { return };
        for bytes in [kit::numbers_in(what).as_bytes(), data] {
            *hash = ContentHash::Highway.of(EngineInstance::from_bytes(hash.to_le_bytes()), bytes);
        }
    }

    /// The outputs of a step, and what the store says of itself after it. A reply's data count by their CRC.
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
