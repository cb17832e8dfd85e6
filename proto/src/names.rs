//! The display names of the control API's enums, as they appear in tables, JSON and metric labels.
//!
//! States are lower case. Event kinds are UpperCamelCase, like the reasons of Kubernetes Events.

use crate::control::{
    Event, EventKind, FailoverStep, NodeState, PathFault, PoolMode, PoolState, RaftRole,
    ReplicaRole, ReplicaState, ReplicaStatus, TaskKind, VolumeState,
};
use core::fmt;
use serde::{Deserialize, Deserializer, Serializer};

/// Implements `name`, `from_name` and `Display`, and the two functions with which
/// `#[serde(with = "...")]` stores an enum field, an `i32` in prost, by name.
macro_rules! names {
    ($type:ident { $($variant:ident => $name:expr,)* }) => {
        impl $type {
            /// The name that users see.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// The inverse of [`Self::name`].
            pub fn from_name(name: &str) -> Option<Self> {
                [$(Self::$variant),*].into_iter().find(|value| value.name() == name)
            }

            #[doc(hidden)]
            pub fn serialize<S: Serializer>(value: &i32, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(Self::try_from(*value).unwrap_or_default().name())
            }

            #[doc(hidden)]
            pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<i32, D::Error> {
                Ok(Self::from_name(&String::deserialize(from)?).unwrap_or_default().into())
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.name())
            }
        }
    };
    ($type:ident [ $($variant:ident,)* ]) => {
        names!($type { $($variant => stringify!($variant),)* });
    };
}

names!(NodeState {
    Unspecified => "unspecified",
    Unknown => "unknown",
    Up => "up",
    Down => "down",
});

names!(PathFault {
    Unspecified => "unspecified",
    Mtu => "mtu",
    Unreachable => "unreachable",
    Refused => "refused",
    Stalled => "stalled",
    WrongPeer => "wrong_peer",
});

names!(PoolMode {
    Active => "active",
    Cordoned => "cordoned",
    Draining => "draining",
});

names!(PoolState {
    InService => "in service",
    Failing => "failing",
    Unreliable => "unreliable",
    BackingFull => "out of space",
    Blank => "blank",
    Foreign => "refused",
    Missing => "missing",
});

names!(RaftRole {
    Unspecified => "unspecified",
    Voter => "voter",
    Learner => "learner",
    Client => "client",
});

names!(VolumeState {
    Unspecified => "unspecified",
    Creating => "creating",
    Detached => "detached",
    Attaching => "attaching",
    Attached => "attached",
    Fenced => "fenced",
    Deleting => "deleting",
    Populating => "populating",
});

names!(ReplicaState {
    Unspecified => "unspecified",
    Creating => "creating",
    Ready => "ready",
    Failed => "failed",
    Deleting => "deleting",
});

names!(ReplicaStatus {
    Unspecified => "unspecified",
    InSync => "in sync",
    Down => "down",
    Rebuilding => "rebuilding",
    Stale => "stale",
    Creating => "creating",
    Failed => "failed",
    Deleting => "deleting",
});

names!(ReplicaRole {
    Unspecified => "unspecified",
    Member => "member",
    Resyncing => "resyncing",
    OutOfSync => "out of sync",
    Failed => "failed",
});

names!(TaskKind {
    Unspecified => "unspecified",
    Resync => "resync",
    Scrub => "scrub",
});

// These are used as JSON keys and metric labels, hence the underscores.
names!(FailoverStep {
    Unspecified => "unspecified",
    LastHeartbeat => "last_heartbeat",
    NodeDown => "node_down",
    Fenced => "fenced",
    Sealed => "sealed",
    PodDeleted => "pod_deleted",
    Attached => "attached",
    FirstWrite => "first_write",
});

names!(EventKind [
    Unspecified,
    NodeRegistered,
    NodeRemoved,
    NodeDown,
    NodeUp,
    VolumeCreated,
    VolumeReady,
    VolumeDeleted,
    VolumeExpanded,
    VolumeModified,
    Attaching,
    Attached,
    Detached,
    Fenced,
    Sealed,
    IsrShrunk,
    IsrGrown,
    ReplicaFailed,
    ReplicaAdded,
    ReplicaRemoved,
    VolumePopulated,
    VolumeSnapshotsOnly,
    SnapshotBegun,
    SnapshotTaken,
    SnapshotAborted,
    SnapshotDeleted,
    SnapshotLost,
    Failover,
    Action,
    DeviceReady,
    DeviceResumed,
    DeviceResumeFailed,
    DeviceNotPreserved,
    AttachmentFailed,
    EngineFailed,
    MountDead,
    SnapshotPause,
    RevertBegun,
    VolumeReverted,
    ResyncFinished,
    BlocksRepaired,
    BlocksLost,
    ReplicasDiffer,
    PoolFull,
    PoolClosed,
    PoolReopened,
    PoolReplaced,
    PoolChanged,
    UpgradeFinalized,
    ClientJoined,
    ClientLeft,
    ClientFenced,
    MigrationBegan,
    MigrationEnded,
    ReplicaRestored,
    ResyncPaused,
    ResyncResumed,
    PopulateAborted,
    WritesResumed,
    ConnectionRefused,
    CallRefused,
    DaemonCrashed,
    ThreadStalled,
    PanicContained,
    RaftHalted,
    FileRepaired,
    Notice,
    CaRotated,
]);

impl Event {
    /// The name that users see: a notice's reason, `Failover` plus the step (`FailoverSealed`), or
    /// else the name of the kind.
    pub fn name(&self) -> String {
        match self.kind() {
            EventKind::Notice => self.reason.clone(),
            EventKind::Failover => format!("Failover{:?}", self.step()),
            kind => kind.name().to_owned(),
        }
    }
}
