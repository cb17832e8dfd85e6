//! Tests of whole simulated clusters. `planted.rs` is a program of its own, because it needs
//! another build.
#![allow(clippy::unwrap_used)]

mod replay;
mod simulation;
