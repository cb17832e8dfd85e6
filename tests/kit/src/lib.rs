//! What the test rigs share: seeded randomness, blocks that name themselves, ids made from small
//! numbers. It must never do I/O or read a clock: a seed has to replay everywhere.
#![forbid(unsafe_code)]

pub mod content;
pub mod ids;
mod rng;

pub use rng::Rng;

/// Which of `parts` parts of its usual work a deep rig does, from 0; `None` for all of it. `HOLDFAST_PART` says it: a
/// number that `make test` takes from the commit, so that every part has its turn. `make prove` does all.
///
/// # Panics
/// If it is no number.
#[must_use]
pub fn part(parts: u64) -> Option<u64> {
    let told = std::env::var("HOLDFAST_PART").ok()?;
    let number: u64 = told.parse().unwrap_or_else(|_| panic!("HOLDFAST_PART={told:?}: a number"));
    Some(number % parts)
}

/// The numbers in the `Debug` form of `value`, separated by spaces. Trace hashes use it so that
/// renaming a type or a field does not change them.
#[must_use]
pub fn numbers_in(value: impl core::fmt::Debug) -> String {
    let text = format!("{value:?}");
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    let numbers = words.filter(|word| {
        word.starts_with(|c: char| c.is_ascii_digit()) || matches!(*word, "true" | "false")
    });
    numbers.collect::<Vec<_>>().join(" ")
}
