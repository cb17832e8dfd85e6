//! Everyday operations. The scenarios run concurrently, each in its own namespace.
#![allow(clippy::unwrap_used)]

mod encrypted;
mod lifecycle;
mod operator;
mod placement;
mod snapshots;
mod web;
mod workloads;
