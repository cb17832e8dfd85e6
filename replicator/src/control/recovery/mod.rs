//! Brings nodes and clusters back whose Raft logs are lost or cannot be trusted (R32).

mod admit;
mod force;
mod probe;
mod rejoin;

pub(super) use admit::admit;
pub(super) use force::{RecoveryService, inventory};
pub(super) use probe::{lineage, watch_generation};
pub(super) use rejoin::{check_log_against_pool, rejoin_when_suspended};
