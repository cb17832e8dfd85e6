//! Fuzzes decoders with mutations of valid and saved inputs. Half of the inputs get their checksums
//! and lengths repaired, so that they reach the code behind those checks.
//!
//! No input may cause a panic, a hang, or the use of more than [`MEMORY`]. A failure prints the
//! input and a minimized version, in hex.
//!
//! [`run`] is one of two drivers, selected at build time. [`blind`] is fast and deterministic, and
//! runs in `make test`. `guided` uses coverage, runs in `scripts/fuzz`, and saves its findings for
//! the first ([`kept`]).
//!
//! Private decoders are fuzzed by a `fuzz` module among their crate's own tests. The path of every
//! such test must contain the word `fuzz`, because `scripts/fuzz` and `scripts/mutants` select
//! tests by it.
#![forbid(unsafe_code)]

pub mod blind;
#[cfg(fuzzing_libfuzzer)]
pub mod guided;
pub mod kept;
mod mutate;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use peak_alloc::PeakAlloc;

#[cfg(not(fuzzing_libfuzzer))]
pub use blind::run;
#[cfg(fuzzing_libfuzzer)]
pub use guided::run;
pub use mutate::mutate;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// The bytes that the whole process may allocate beyond its baseline. Several decoders run
/// concurrently, and none needs more than a few megabytes.
pub const MEMORY: usize = 256 << 20;

/// An input that takes this long counts as a hang.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// A decoder to fuzz.
pub struct Target<'a> {
    /// The name in reports. With hyphens for spaces, it is also the name of the corpus file.
    pub name: &'a str,
    /// Valid inputs.
    pub corpus: Vec<Vec<u8>>,
    /// A dictionary of useful tokens, such as magic numbers and keys.
    pub words: &'a [&'a [u8]],
    /// Longest input, in bytes.
    pub longest: usize,
    /// Repairs checksums and lengths.
    pub repair: &'a dyn Fn(&mut Vec<u8>),
    /// Decodes an input, and returns whether it was accepted.
    pub decode: &'a dyn Fn(&[u8]) -> bool,
}

/// For formats that need no repair.
pub fn no_repair(_: &mut Vec<u8>) {}

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Checks that all valid inputs are accepted. Otherwise their mutations would test nothing.
fn check(target: &Target<'_>) {
    for (number, valid) in target.corpus.iter().enumerate() {
        assert!((target.decode)(valid), "{}: input {number} of the corpus is refused", target.name);
    }
}

/// Memory in use before the first input.
fn base() -> usize {
    ALLOCATOR.reset_peak_usage();
    ALLOCATOR.current_usage()
}

/// Runs one input. Returns whether it was accepted, or a description of the failure.
fn run_input(target: &Target<'_>, bytes: &[u8], base: usize) -> Result<bool, String> {
    let accepted = catch_unwind(AssertUnwindSafe(|| (target.decode)(bytes)))
        .map_err(|_| "it panics".to_owned())?;
    let used = ALLOCATOR.peak_usage().saturating_sub(base);
    if used > MEMORY {
        ALLOCATOR.reset_peak_usage();
        return Err(format!("it takes {used} bytes"));
    }
    Ok(accepted)
}

/// Minimizes a failing input.
fn shrink(target: &Target<'_>, mut bytes: Vec<u8>, base: usize) -> Vec<u8> {
    let mut chunk = bytes.len().next_power_of_two();
    while chunk > 0 {
        let mut at = 0;
        while at < bytes.len() {
            let mut less = bytes.clone();
            less.drain(at..(at + chunk).min(bytes.len()));
            if run_input(target, &less, base).is_err() {
                bytes = less;
            } else {
                at += chunk;
            }
        }
        chunk /= 2;
    }
    bytes
}

/// The failure report for an input.
fn failure_report(target: &Target<'_>, what: &str, bytes: &[u8], base: usize) -> String {
    let least = hex(&shrink(target, bytes.to_vec(), base));
    format!("{what}: {}; minimized: {least}", hex(bytes))
}
