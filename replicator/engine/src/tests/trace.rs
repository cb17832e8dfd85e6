//! With `HOLDFAST_HASHES` set, each world ends by printing a hash of all that its engines have shown: every output in
//! its order, and timer and status after every step. Hashes of two builds by one compiler can be compared.

use crate::{Engine, Output};
use std::hash::{DefaultHasher, Hasher};
use types::Instant;

pub(super) struct Trace {
    seed: u64,
    steps: u64,
    hasher: DefaultHasher,
}

impl Trace {
    pub(super) fn if_wanted(seed: u64) -> Option<Self> {
        let wanted = std::env::var_os("HOLDFAST_HASHES").is_some();
        wanted.then(|| Self { seed, steps: 0, hasher: DefaultHasher::new() })
    }

    pub(super) fn step(&mut self, now: Instant, engine: &Engine, out: &[Output]) {
        self.steps += 1;
        let shown = (now, out, engine.next_timer(), engine.status());
        self.hasher.write(kit::numbers_in(shown).as_bytes());
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        let thread = std::thread::current();
        let (test, hash) = (thread.name().unwrap_or_default(), self.hasher.finish());
        println!("trace of {test}, seed {}: {hash:016x}, {} steps", self.seed, self.steps);
    }
}
