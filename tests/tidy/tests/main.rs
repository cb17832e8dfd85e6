//! The house rules of CONTRIBUTING.md.
#![allow(clippy::unwrap_used)]

mod bindings;
mod documents;
mod evidence;
mod formats;
mod kubernetes;
mod layers;
mod sources;
mod suites;
mod words;
