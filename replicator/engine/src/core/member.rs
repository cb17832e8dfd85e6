//! The engine's view of one replica: its link, its replication state and its lease.

use super::deferred::Deferred;
use super::durability::CachedWrites;
use super::recent::RecentChanges;
use super::unverified::Unverified;
use crate::api::{IsrChange, LinkId, MemberSpec};
use types::{EraStamp, InSync, Instant};
use wire::SealInfo;

/// The state of the connection to a replica.
#[derive(Clone, Copy, Debug)]
pub enum Link {
    Down {
        retry: Instant,
    },
    Connecting {
        id: LinkId,
        since: Instant,
    },
    /// Connected, and waiting for the reply to `Seal`, or for the reads that follow it.
    Sealing {
        id: LinkId,
        since: Instant,
    },
    /// Sealed at this engine's epoch.
    Up {
        id: LinkId,
    },
}

/// The final steps of a resync target before it enters the ISR (R5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Join {
    /// Writes that it received before it became required are still in flight.
    Draining,
    /// Its disk is being synced.
    Flushing,
    /// `Grow` may be proposed.
    Ready,
}

/// What a resync target is still missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lacks {
    /// Possibly snapshots. It receives no new writes until it has all of them.
    Snapshots,
    /// The writes that it missed. New writes are either sent to it or deferred to its resync.
    Writes,
    /// Like `Writes`, but it only misses those since the last snapshot.
    LatestWrites,
}

/// A replica's replication state. `transitions.rs` has the diagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// In the committed ISR.
    InSync,
    /// Outside the ISR, and not being resynced.
    OutOfSync,
    /// Being resynced. Acknowledgements do not wait for it, and it is never read (R5).
    Syncing(Lacks),
    /// Fully resynced, but not known to be in the ISR yet. Acknowledgements already wait for it,
    /// because Raft may commit its `Grow` before the engine learns of that.
    Joining(Join),
    /// Permanently out of the ISR (R11).
    Failed,
}

/// One replica of the volume. The parts get only shared references to it.
#[derive(Debug)]
pub struct Member {
    pub spec: MemberSpec,
    pub link: Link,
    pub state: MemberState,
    pub info: Option<SealInfo>,
    /// When this member's read lease expires (R8).
    pub lease: Instant,
    pub heard: Instant,
    /// When the newest request that it has answered was sent. Unlike the arrival of a reply, which
    /// may have been buffered, this proves that its host was alive at that time.
    pub alive_at: Instant,
    pub pinged: Instant,
    /// Why the last link failed; empty if none has.
    pub disconnect_reason: &'static str,
    /// Link failures since the link was last up.
    pub failures: u32,
    /// Its data cannot be trusted, so it must leave the ISR and resync even if it is reachable
    /// (R9).
    pub stale: bool,
    /// While it is stale: a reboot is the only reason, so it still has all flushed writes.
    pub(super) only_rebooted: bool,
    /// It stayed in the ISR through a reboot, and Raft still has its earlier boot id. Until that is
    /// corrected, Raft releases no other member in its favour.
    pub boot_unrecorded: bool,
    /// Since when its disk has made no progress, if its last reply to a ping reported a stall.
    pub stalled_since: Option<Instant>,
    /// Since when every ping has taken longer than the lease that its reply grants.
    pub late_since: Option<Instant>,
    /// Its last working link went silent, and it has not had one since. Unlike a closed connection,
    /// that may be the fault of this node or of the network.
    pub silent: bool,
    /// It has reported a permanent failure (R11).
    pub broken: bool,
    /// Why the data that last answered in its place are an older image, while the engine waits for
    /// the right data because it has no other member (R11).
    pub older_image: Option<String>,
    /// Raft has removed the replica (R27). Once it is no longer required, it gets no link and its
    /// index may be reused.
    pub removed: bool,
    pub unverified: Unverified,
    /// While it is a target: snapshots are taken faster than its resync transfers them.
    pub outrun: bool,
    /// Since it was last in sync, a source of its resync has had a bad block.
    pub met_damage: bool,
    /// It has received the writes that the previous engine left unreplicated (R28).
    pub(super) caught_up: bool,
    /// Up to which total demand of all writes it has reported free space.
    pub(super) space_limit: u64,
    pub(super) deferred: Deferred,
    pub(super) cached: CachedWrites,
    /// Empty unless the member is required.
    pub(super) recent: RecentChanges,
    pub(super) read_back: Option<ReadBack>,
}

/// The reads that follow a seal, which show whether the member is an older image (R11).
#[derive(Debug)]
pub(super) struct ReadBack {
    /// The reply to the seal. It takes effect only when all reads have been answered.
    pub info: SealInfo,
    pub unanswered: usize,
}

impl Member {
    pub(super) fn new(spec: MemberSpec) -> Self {
        let state = if spec.in_isr { MemberState::InSync } else { MemberState::OutOfSync };
        Self {
            spec,
            link: Link::Down { retry: Instant(0) },
            state,
            info: None,
            lease: Instant(0),
            heard: Instant(0),
            alive_at: Instant(0),
            pinged: Instant(0),
            disconnect_reason: "",
            failures: 0,
            stale: false,
            only_rebooted: false,
            boot_unrecorded: false,
            stalled_since: None,
            late_since: None,
            silent: false,
            broken: false,
            older_image: None,
            removed: false,
            unverified: Unverified::default(),
            outrun: false,
            met_damage: false,
            caught_up: false,
            space_limit: 0,
            deferred: Deferred::default(),
            cached: CachedWrites::unknown(0),
            recent: RecentChanges::default(),
            read_back: None,
        }
    }

    pub fn link_id(&self) -> Option<LinkId> {
        match self.link {
            Link::Down { .. } => None,
            Link::Connecting { id, .. } | Link::Sealing { id, .. } | Link::Up { id } => Some(id),
        }
    }

    /// What Raft records about this member when it joins the ISR. It has been sealed by then, so
    /// its boot id is known.
    pub fn as_in_sync(&self) -> InSync {
        let boot = self.info.map(|info| info.boot).unwrap_or_default();
        InSync { replica: self.spec.replica, boot }
    }

    /// The change that adds this member to the ISR, or records its boot id there.
    pub fn as_growth(&self) -> IsrChange {
        IsrChange::Grow { add: self.as_in_sync(), met_damage: self.met_damage }
    }

    pub fn is_up(&self) -> bool {
        matches!(self.link, Link::Up { .. })
    }

    /// Whether it has answered the seal of its current link, but not yet the reads that follow.
    pub fn is_reading_back(&self) -> bool {
        matches!(self.link, Link::Sealing { .. }) && self.read_back.is_some()
    }

    /// Whether the replica has answered a seal of this engine.
    pub fn has_sealed(&self) -> bool {
        self.info.is_some()
    }

    /// The last era that the replica has closed, if it has been sealed.
    pub fn last_closed(&self) -> Option<EraStamp> {
        self.info.map(|info| info.last_closed)
    }

    /// Whether its seal showed an ISR mark that allowed the previous engine to write back (R28).
    pub(super) fn was_marked_for_write_back(&self) -> bool {
        self.info.is_some_and(|info| info.write_back)
    }

    pub fn is_local(&self) -> bool {
        self.spec.address.is_none()
    }

    /// Whether writes and flushes must wait for this member before they are acknowledged.
    pub fn is_required(&self) -> bool {
        matches!(self.state, MemberState::InSync | MemberState::Joining(_))
    }

    pub fn in_sync(&self) -> bool {
        self.state == MemberState::InSync
    }

    /// Whether it is in the ISR, or may have joined it without the engine having learned of that.
    pub fn may_be_in_sync(&self) -> bool {
        matches!(self.state, MemberState::InSync | MemberState::Joining(Join::Ready))
    }

    pub fn is_syncing(&self) -> bool {
        matches!(self.state, MemberState::Syncing(_))
    }

    /// Whether it is a resync target, that is, syncing or joining.
    pub fn is_target(&self) -> bool {
        matches!(self.state, MemberState::Syncing(_) | MemberState::Joining(_))
    }

    /// Whether it is a resync target whose `Grow` may be proposed (R5).
    pub fn is_ready_to_join(&self) -> bool {
        self.state == MemberState::Joining(Join::Ready)
    }

    /// Whether it receives new writes although it is not required yet.
    pub fn receives(&self) -> bool {
        matches!(self.state, MemberState::Syncing(Lacks::Writes | Lacks::LatestWrites))
            && self.is_up()
    }

    /// Whether it is connected, and neither stale nor broken.
    pub fn is_healthy(&self) -> bool {
        self.is_up() && !self.stale && !self.broken
    }

    pub fn is_required_and_healthy(&self) -> bool {
        self.is_required() && self.is_healthy()
    }

    /// Whether the volume's current data can be read from it.
    pub fn is_source(&self) -> bool {
        self.in_sync() && self.is_healthy()
    }

    /// Whether it is connected, and its disk makes no progress.
    pub fn is_stalled(&self) -> bool {
        self.is_up() && self.stalled_since.is_some()
    }

    /// Whether the volume could continue on this member alone.
    pub fn is_working(&self) -> bool {
        self.is_source() && !self.is_stalled()
    }
}
