//! An empty crate that depends on the features that otherwise only tests switch on.
//!
//! Cargo leaves out the features of dev-dependencies when it builds only programs. With this crate,
//! `cargo build --workspace` and `cargo test --workspace` agree on every dependency, so the tests
//! reuse all that the demo has compiled. `tests/tidy` checks that. A release selects its packages
//! by name, and so gets none of these features.
#![forbid(unsafe_code)]
