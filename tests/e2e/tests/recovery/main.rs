//! The accidents of docs/recovery.md on a lab, and the runbook's way out of each.
#![allow(clippy::unwrap_used)]

mod salvage;
mod support;
