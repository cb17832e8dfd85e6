//! One replica as the engine sees it: its link, its standing, its lease.

use super::deferred::Deferred;
use crate::api::{LinkId, MemberSpec};
use types::{InSync, Instant};
use wire::SealInfo;

/// How the replica can be reached.
#[derive(Clone, Copy, Debug)]
pub enum Link {
    Down {
        retry: Instant,
    },
    Connecting {
        id: LinkId,
        since: Instant,
    },
    /// Connected, `Seal` sent.
    Sealing {
        id: LinkId,
        since: Instant,
    },
    /// Sealed at our epoch.
    Up {
        id: LinkId,
    },
}

/// How far a target is on its way into the ISR (R5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Join {
    /// Writes that it got while it did not count are still under way there.
    Draining,
    /// Its disk is being synced.
    Flushing,
    /// `Grow` may be proposed.
    Ready,
}

/// What a resync target has yet to get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lacks {
    /// Snapshots, perhaps: it gets no new writes before it has them.
    Snapshots,
    /// What was written while it was away. It gets new writes, or they are left to its resync.
    Writes,
    /// Likewise, but only what was written since the last snapshot.
    LatestWrites,
}

/// What the replica counts for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// In the committed ISR.
    InSync,
    /// Not in it, and nothing is being done about it.
    Away,
    /// Counts for nothing and is never read (R5).
    Syncing(Lacks),
    /// The resync set is empty: it counts for acknowledgements from here on, because its `Grow`
    /// may be committed before we hear of it.
    Joining(Join),
    /// Out of the ISR for good (R11, R13).
    Failed,
}

/// The core lends it for reading only.
#[derive(Debug)]
pub struct Member {
    pub spec: MemberSpec,
    pub link: Link,
    pub standing: Standing,
    pub info: Option<SealInfo>,
    /// Reads may be answered until then, as far as this member is concerned (R8).
    pub lease: Instant,
    pub heard: Instant,
    /// When the newest request was sent that it has answered: its host was alive after that, whatever lay in
    /// our socket meanwhile.
    pub spoke: Instant,
    pub pinged: Instant,
    /// Why the last link ended; empty if none did.
    pub link_lost: &'static str,
    /// Connection attempts that failed since the engine started or the link was last up.
    pub failures: u32,
    /// Must leave the ISR and resync, although it may be reachable (R9).
    pub unfit: bool,
    /// Reported a permanent failure (R11, R13).
    pub broken: bool,
    /// Raft has no such replica any more: it gets no link once it does not count, and its place may
    /// be taken (R27).
    pub removed: bool,
    pub(super) deferred: Deferred,
}

impl Member {
    pub(super) fn new(spec: MemberSpec) -> Self {
        let standing = if spec.in_isr { Standing::InSync } else { Standing::Away };
        Self {
            spec,
            link: Link::Down { retry: Instant(0) },
            standing,
            info: None,
            lease: Instant(0),
            heard: Instant(0),
            spoke: Instant(0),
            pinged: Instant(0),
            link_lost: "",
            failures: 0,
            unfit: false,
            broken: false,
            removed: false,
            deferred: Deferred::default(),
        }
    }

    pub fn link_id(&self) -> Option<LinkId> {
        match self.link {
            Link::Down { .. } => None,
            Link::Connecting { id, .. } | Link::Sealing { id, .. } | Link::Up { id } => Some(id),
        }
    }

    /// What Raft notes of it when it joins the in-sync set: it has sealed by then.
    pub fn as_in_sync(&self) -> InSync {
        let boot = self.info.map(|info| info.boot).unwrap_or_default();
        InSync { replica: self.spec.replica, boot }
    }

    pub fn is_up(&self) -> bool {
        matches!(self.link, Link::Up { .. })
    }

    /// Whether the build that it last sealed with keeps one (decision 47).
    pub fn has_dirty_map(&self) -> bool {
        self.info.is_some_and(|info| info.dirty_map)
    }

    pub fn is_local(&self) -> bool {
        self.spec.address.is_none()
    }

    /// Whether an acknowledgement needs this member.
    pub fn counts(&self) -> bool {
        matches!(self.standing, Standing::InSync | Standing::Joining(_))
    }

    pub fn in_sync(&self) -> bool {
        self.standing == Standing::InSync
    }

    pub fn is_syncing(&self) -> bool {
        matches!(self.standing, Standing::Syncing(_))
    }

    /// Whether it is on its way into the ISR.
    pub fn is_target(&self) -> bool {
        matches!(self.standing, Standing::Syncing(_) | Standing::Joining(_))
    }

    /// Whether it gets new writes although it does not count yet.
    pub fn receives(&self) -> bool {
        matches!(self.standing, Standing::Syncing(Lacks::Writes | Lacks::LatestWrites))
            && self.is_up()
    }

    /// Whether it can be reached and has nothing against it.
    pub fn is_sound(&self) -> bool {
        self.is_up() && !self.unfit && !self.broken
    }

    /// Whether it counts and is sound.
    pub fn in_order(&self) -> bool {
        self.counts() && self.is_sound()
    }

    /// Whether what it holds is the volume's content, and can be had.
    pub fn is_source(&self) -> bool {
        self.in_sync() && self.is_sound()
    }
}
