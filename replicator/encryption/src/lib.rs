//! The cryptography of encrypted volumes (docs/internals/decisions/data-path.md). It must never
//! print a key.
//!
//! ```text
//! Passphrase ──PBKDF2──▶ wrapping key ──AES-256-GCM──▶ DataKey ──AES-256-XTS──▶ sectors
//! ```
#![forbid(unsafe_code)]

mod key;
mod xts;

pub use key::{DataKey, KeyError, Passphrase};
pub use xts::SectorCipher;
