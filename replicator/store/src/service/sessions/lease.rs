//! The read lease that a replica has granted, and whether a seal must wait for it (R3, R8).
//!
//! A seal waits for the lease to expire, unless the sealing engine owns the lease itself, or its
//! daemon is the successor of the owner's daemon.
//!
//! Every reply to an engine's sealed session renews the lease, even while the replica is only a
//! resync target. The lease is then valid as soon as the replica joins the ISR. Waiting for an
//! unused lease delays a seal by at most [`types::LEASE`].

use core::time::Duration;
use types::plant::{Bug, planted};
use types::{EngineInstance, Epoch, Instant, LEASE, Process};

use crate::format::checkpoint::Attributes;

/// An engine that owns a lease or requests a seal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaseOwner {
    pub(super) epoch: Epoch,
    pub(super) instance: EngineInstance,
    pub(super) process: Process,
}

impl LeaseOwner {
    /// Whether a seal by `self` can ignore the lease of `owner` (R3).
    fn frees(&self, owner: &Self) -> bool {
        let own = (self.epoch, self.instance) == (owner.epoch, owner.instance);
        own || self.process.succeeds(&owner.process)
    }
}

#[derive(Debug, Default)]
pub(super) struct Lease {
    until: Instant,
    /// `None` if the owner is unknown, because the lease was granted before the pool was opened.
    owner: Option<LeaseOwner>,
}

impl Lease {
    /// The lease that may have been granted just before a restart.
    pub(super) fn inherited(replica: &Attributes, now: Instant) -> Self {
        let epoch = replica.sealed;
        let instance = replica.instance;
        if epoch == Epoch(0) {
            return Self::default();
        }
        let owner = replica.leased.map(|process| LeaseOwner { epoch, instance, process });
        Self { until: now.after(LEASE), owner }
    }

    /// A short lease does not end a longer one, on which the engine may still rely.
    pub(super) fn renew(&mut self, owner: &LeaseOwner, length: Duration, now: Instant) {
        *self = Self { until: self.until.max(now.after(length)), owner: Some(*owner) };
    }

    /// Ends the lease if `owner` owns it.
    pub(super) fn release(&mut self, owner: &LeaseOwner) {
        if self.owner == Some(*owner) {
            self.until = Instant::default();
        }
    }

    /// The time until which a seal by `claimant` must wait, if at all.
    pub(super) fn blocks(&self, claimant: &LeaseOwner, now: Instant) -> Option<Instant> {
        let free = self.owner.is_some_and(|owner| claimant.frees(&owner));
        (now < self.until && !free && !planted(Bug::ForgetLeaseWait)).then_some(self.until)
    }
}
