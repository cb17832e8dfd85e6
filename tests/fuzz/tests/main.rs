//! Malformed input for the decoders whose crates have no fuzz test of their own.
#![allow(clippy::unwrap_used)]

mod csi;
mod daemon;
mod wire;
