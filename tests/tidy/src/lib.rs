//! Tests for the house rules that no compiler checks: layering, import cycles, file length, unsafe
//! code, vocabulary and documents.
//!
//! The rules are in `tests/`. This library finds the files and reads a crate's structure from its
//! syntax.
#![forbid(unsafe_code)]

mod bindings;
mod files;
mod imports;
mod modules;
mod syntax;
mod workspace;
mod writers;

pub use bindings::unclear_bindings;
pub use files::{files, report, root};
pub use imports::Imports;
pub use modules::Crate;
pub use workspace::metadata;
pub use writers::writers;
