//! The fd store: a small process that keeps the /dev/fuse descriptors of a node's volumes open
//! while the daemon is down, so that the kernel devices survive a daemon restart (R14).
//!
//! ```text
//!  daemon ──Keep(device, fd)──▶ fd store        kill -9, crash or upgrade of the daemon:
//!    ✗                            │             the FUSE connection stays, requests wait in the kernel
//!  daemon' ◀──Next: device, fd────┘             daemon' attaches with the next epoch and has them resent
//! ```
//!
//! The fd store must never read or answer a FUSE request, because only an engine with a granted
//! epoch may decide on one. It keeps devices for a limited time: if no daemon connects within the
//! grace period, it fails the waiting I/O, removes the devices and exits. It also exits when it has
//! neither devices nor clients. As a service ([`Life::Service`]) it stays running in both cases.
//!
//! A ublk device survives without a descriptor, but it needs that time limit, because the kernel
//! has none.
#![forbid(unsafe_code)]

mod client;
mod message;
mod server;

pub use client::{FdStore, FdStoreError};
pub use message::Device;
pub use server::{Life, serve};

use hostio::HostError;
use hostio::{fuse, loopdev};
use std::path::Path;

/// Removes a FUSE-backed device, regardless of which process serves it. It first fails the waiting
/// I/O, so that no later step hangs. It then detaches the loop devices, which keep the mount busy,
/// and removes the mount and its directory. Every step is attempted and is idempotent. Returns the
/// errors of all steps.
pub fn remove_device(mount: &Path, backing: &Path) -> Vec<HostError> {
    let steps = [fuse::abort(mount), loopdev::detach_all(backing), fuse::remove(mount)];
    steps.into_iter().filter_map(Result::err).collect()
}
