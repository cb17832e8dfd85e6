//! Front-ends, through which the kernel and other clients reach a volume: FUSE with a loop device,
//! ublk, and NBD.
//!
//! A front-end sees only a [`BlockDevice`] and must not depend on engines or replicas. It runs on
//! the data thread, so it never blocks, sleeps or starts threads, and all its queues are bounded.
#![forbid(unsafe_code)]

mod fuse;
mod nbd;
pub mod select;
mod ublk;

pub use fuse::Fuse;
pub use nbd::{Export, NbdConnection, TRANSMISSION_FLAGS};
pub use ublk::Ublk;

use hostio::{Completion, Ring};
use types::{BlockOp, BlockResult, Instant, IoId};

/// A volume as a front-end sees it; implemented by the data thread.
pub trait BlockDevice {
    /// Size in bytes, a multiple of [`types::BLOCK`].
    fn size(&self) -> u64;

    /// Whether the device accepts discard and write-zeroes. Volumes always do, so only [`Fuse`],
    /// which also serves emulated disks, asks.
    fn can_zero(&self) -> bool {
        true
    }

    /// Starts `op`. It is answered exactly once, by [`Frontend::on_block_done`] with the same
    /// `id`, never from within this call. The caller has checked bounds and alignment ([`types::in_sectors`]).
    fn submit(&mut self, id: IoId, op: BlockOp);

    /// Whether the volume may take more buffers. If not, a front-end that has requests in flight
    /// leaves further ones with its client, and asks again when one of its own has completed.
    fn has_capacity(&self) -> bool {
        true
    }
}

/// Whether a front-end is still active.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It is serving requests or waiting for its own operations.
    Open,
    /// It has no ring operations or block requests in flight. The caller should drop it.
    Closed,
}

/// A FUSE mount, a ublk device or one NBD connection, driven by the data thread.
///
/// All its ring operations carry its `owner` number in [`hostio::Token::owner`], and all its block
/// requests carry it in the upper 32 bits of their [`IoId`] ([`owner_of`]).
pub trait Frontend {
    /// Submits the first operations to `ring`.
    fn start(&mut self, ring: &mut dyn Ring);

    /// Handles a completion whose token has this front-end's owner.
    fn on_completion(
        &mut self,
        completion: Completion,
        ring: &mut dyn Ring,
        device: &mut dyn BlockDevice,
    ) -> Status;

    /// Handles the result of a block request that this front-end submitted.
    fn on_block_done(&mut self, id: IoId, result: BlockResult, ring: &mut dyn Ring) -> Status;

    /// Announces the volume's new size in bytes; never smaller than before (R25).
    fn resize(&mut self, size: u64);

    /// Stops accepting requests. A later call returns [`Status::Closed`] once all in-flight
    /// requests have completed.
    fn stop(&mut self, ring: &mut dyn Ring);

    /// The number of requests accepted and not yet answered.
    fn in_flight(&self) -> usize;

    /// Whether an in-flight write has received only part of its payload.
    fn awaits_payload(&self) -> bool {
        false
    }

    /// When [`Frontend::tick`] must next be called, if at all.
    fn deadline(&self) -> Option<Instant> {
        None
    }

    /// Handles timeouts. Call it at or after [`Frontend::deadline`].
    fn tick(&mut self, now: Instant, ring: &mut dyn Ring) {
        let _ = (now, ring);
    }
}

/// The owner number of the front-end that submitted `id`.
#[must_use]
pub const fn owner_of(id: IoId) -> u32 {
    (id.0 >> 32) as u32
}

pub(crate) const fn io_id(owner: u32, index: u32) -> IoId {
    IoId((owner as u64) << 32 | index as u64)
}

/// The low half of an [`IoId`].
pub(crate) const fn index_of(id: IoId) -> u32 {
    id.0 as u32
}
