//! Attaches volumes to this node and detaches them (R2).
//!
//! One operation runs at a time per volume. This module has only the local state of an attachment;
//! the record in the applied state is authoritative. An attachment that the record no longer
//! contains is failed immediately, so that nothing is served under a superseded epoch (promise 3).
//!
//! This part starts and stops the node's engines and devices. In Raft it changes only the volumes that
//! it attaches or unlocks: their epoch, attachment, ISR, key, failed replicas and lost blocks, and the
//! outcome of a snapshot, revert or import. It fences a volume that it needs from a node that is down.
//! It has the pools' catalogs updated, and tells `pools` when a data thread has closed a pool.
//!
//! - `state` has the states of an attachment, `attachments` owns them, and `operations` has the volumes' locks.
//! - `wait`, `begin` and `end` are the attach and the detach. `watch` follows the record in between.
//! - `data_events` receives what the engines report, and `isr` proposes their ISR changes.
//! - `internal/` runs engines without a device: snapshots, reverts, imports, rebuilds and scrubs.
//! - `migration/` serves devices without an engine, and moves the engine (R36).
//! - `restart/` carries kernel devices across a restart of the daemon (R14).
//! - `device` has the traits through which this part uses the host.

mod abandoned;
mod attachments;
mod begin;
mod comparisons;
mod damage;
mod data_events;
mod describe;
mod device;
mod empty;
mod end;
mod failure;
mod filesystems;
mod internal;
mod isr;
pub(crate) mod keys;
mod limits;
mod locate;
mod lost_devices;
mod migration;
mod operations;
mod part;
mod pause;
mod reclaim;
mod resize;
mod restart;
mod state;
mod users;
mod wait;
mod watch;

pub use device::{Device, DeviceUsers, Devices, Frontend, InheritedDevice};

pub(crate) use damage::record_loss;
pub(crate) use data_events::follow_data_events;
pub(crate) use describe::describe;
pub(crate) use empty::is_empty;
pub(crate) use end::detach;
pub(crate) use internal::import::{import, restore};
pub(crate) use internal::offline_rebuild::rebuild_offline;
pub(crate) use internal::revert::revert;
pub(crate) use internal::scrub::{OnLoss, scrub};
pub(crate) use internal::snapshot::take_snapshot;
pub(crate) use limits::lift_limits;
pub(crate) use locate::locate_loss;
pub(crate) use migration::attached::{hand_over, read_for_peer};
pub(crate) use migration::stage::attach_migratable;
pub(crate) use part::Attacher;
pub(crate) use reclaim::reclaim;
pub(crate) use resize::resize;
pub(crate) use restart::resume::Resuming;
pub(crate) use restart::shutdown::{detach_unpreserved, suspend_all};
pub(crate) use users::Users;
pub(crate) use wait::{ask_for, attach, yield_response};

use runtime::JoinSet;
use std::sync::Arc;

/// Locks the volumes of the inherited devices, and starts the background tasks. It must be called before
/// any request is served and before the leader's loop starts, because both may attach a volume.
pub(crate) fn start(attacher: &Arc<Attacher>, tasks: &mut JoinSet<()>) -> Resuming {
    // This comes first, or `release_dead` would end the attachments of the inherited devices.
    let resuming = restart::resume::resume_all(attacher, tasks);
    tasks.spawn(watch::follow(Arc::clone(attacher)));
    tasks.spawn(restart::preserve::keep_preserved(Arc::clone(attacher)));
    tasks.spawn(internal::patrol::patrol(Arc::clone(attacher)));
    tasks.spawn(internal::surplus_scrub::follow(Arc::clone(attacher)));
    tasks.spawn(abandoned::release_dead(Arc::clone(attacher)));
    tasks.spawn(abandoned::end_migrations(Arc::clone(attacher)));
    let devices = Arc::clone(&attacher.devices);
    tasks.spawn(async move { devices.maintain().await });
    resuming
}
