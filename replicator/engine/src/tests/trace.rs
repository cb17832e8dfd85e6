//! With `HOLDFAST_HASHES` set, each test world prints a hash of its engines' behaviour when it
//! ends: all outputs in order, and the timer and status after every step. Equal hashes from two
//! builds by the same compiler show that a refactoring changed nothing.

use crate::{Engine, Output};
use std::hash::{DefaultHasher, Hasher};
use types::Instant;

pub(super) struct Trace {
    seed: u64,
    steps: u64,
    hasher: DefaultHasher,
}

impl Trace {
    pub(super) fn if_enabled(seed: u64) -> Option<Self> {
        let enabled = std::env::var_os("HOLDFAST_HASHES").is_some();
        enabled.then(|| Self { seed, steps: 0, hasher: DefaultHasher::new() })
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
        let test = thread.name().unwrap_or_default();
        let hash = self.hasher.finish();
        println!("trace of {test}, seed {}: {hash:016x}, {} steps", self.seed, self.steps);
    }
}
