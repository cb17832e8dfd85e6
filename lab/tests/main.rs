//! Tests of the lab itself, without Holdfast's daemons.
#![allow(clippy::unwrap_used)]

mod conditions;
mod plumbing;
