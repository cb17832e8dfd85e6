//! Attaches volumes to this node and detaches them (R2).
//!
//! One operation runs at a time per volume. This module has only the local state of an attachment;
//! the record in the applied state is authoritative. An attachment that the record no longer
//! contains is failed immediately, so that nothing is served under a superseded epoch (promise 3).
//!
//! Some attachments have no device: `internal` takes snapshots of detached volumes and reverts
//! them, `offline_rebuild` resyncs their replicas, and `scrub` and `patrol` check them.
//!
//! A kernel device outlives the daemon that served it (R14): `preserve` arranges that, and `resume`
//! takes the device over.

mod begin;
mod describe;
mod empty;
mod end;
mod failure;
mod import;
mod internal;
mod limits;
mod offline_rebuild;
mod patrol;
mod pause;
mod preserve;
mod reclaim;
mod resize;
mod resume;
mod scrub;
mod users;
mod wait;
mod watch;

pub(super) use describe::describe;
pub(super) use empty::is_empty;
pub(super) use end::{detach, detach_unpreserved, suspend_all};
pub(super) use failure::{fail, link_dead};
pub(super) use import::{import, restore};
pub(super) use internal::{release_dead, revert, take_snapshot};
pub(super) use limits::lift as lift_limits;
pub(super) use offline_rebuild::rebuild_offline;
pub(super) use patrol::patrol;
pub(super) use pause::follow as follow_pause;
pub(super) use preserve::{guard, note_served};
pub(super) use reclaim::reclaim;
pub(super) use resize::resize;
pub(super) use resume::{claim, resume};
pub(super) use scrub::{OnLoss, scrub};
pub(super) use users::Users;
pub(super) use wait::{ask_for, attach, yield_response};
pub(super) use watch::follow;
