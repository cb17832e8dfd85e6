//! Work that needs an engine but no device. On a detached volume it runs in an internal attachment,
//! which uses the same epochs, seals and leases as any other. An attach request that arrives meanwhile
//! waits until that attachment ends.

mod accept_loss;
mod attachment;
pub(super) mod import;
pub(super) mod offline_rebuild;
pub(super) mod patrol;
pub(super) mod revert;
pub(super) mod scrub;
pub(super) mod snapshot;
pub(super) mod surplus_scrub;
