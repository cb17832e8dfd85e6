//! Shared parts of the test harnesses: seeded randomness, a fake disk, self-describing blocks, test
//! ids, and daemons on the loopback interface.
//!
//! Only [`daemon`] and [`wait`] may do I/O or read a clock, because a seed has to replay identically everywhere.
#![forbid(unsafe_code)]

pub mod content;
pub mod daemon;
pub mod disk;
pub mod ids;
pub mod read_errors;
mod rng;
pub mod wait;

pub use rng::Rng;

/// Which of its `parts` a long-running test should run, counted from 0. `None` means all of them.
///
/// The value comes from `HOLDFAST_PART`. `make test` and `make test-cluster` set it to 0, so they
/// run one fixed subset. Only `make prove` runs the other parts.
///
/// # Panics
/// If `HOLDFAST_PART` is not a number.
#[must_use]
pub fn part(parts: u64) -> Option<u64> {
    let text = std::env::var("HOLDFAST_PART").ok()?;
    let number: u64 =
        text.parse().unwrap_or_else(|_| panic!("HOLDFAST_PART={text:?} is not a number"));
    Some(number % parts)
}

/// How many of a randomised test's `cases` to run: the first tenth in `make check`, which sets
/// `HOLDFAST_QUICK`, and otherwise all.
#[must_use]
pub fn share(cases: u64) -> u64 {
    if std::env::var_os("HOLDFAST_QUICK").is_some() { cases.div_ceil(10) } else { cases }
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
