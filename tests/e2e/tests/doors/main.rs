//! Who gets in, on real nodes whose volumes are being written (docs/security.md).
#![allow(clippy::unwrap_used)]

mod bed;
mod changes;
mod encrypted;
mod secrets;
mod strangers;
