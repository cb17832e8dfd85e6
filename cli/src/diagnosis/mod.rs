//! The commands that explain the state of a cluster. `gather` collects their input.

pub(crate) mod status;
pub(crate) mod support;
pub(crate) mod why;
