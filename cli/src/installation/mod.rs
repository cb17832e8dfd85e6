//! The commands that check the nodes before an installation, and clean them after it.

pub(crate) mod node_job;
pub(crate) mod preflight;
pub(crate) mod uninstall;
