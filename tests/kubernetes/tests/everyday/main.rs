//! What happens on any ordinary day: side by side, each scenario in a namespace of its own.
#![allow(clippy::unwrap_used)]

mod copies;
mod encrypted;
mod exercises;
mod life;
mod operator;
mod placement;
mod web;
