//! Stable codes for the errors and warnings that operators see.
//!
//! An error reaches `holdfast why` as text: in a gRPC status, a Kubernetes Event or a container
//! log. The code therefore travels inside the message as one token, as in
//! `[InsufficientCapacity] no pool has 20 GiB free`. This module is the only place that writes or
//! parses that token. The wording of a message may change; the name of a code may not.
//!
//! A warning that is published as an Event uses the [name](ErrorCode::name) of its code as the
//! Event's reason instead. Every code has a row in docs/reference/errors.md.

use core::fmt;

macro_rules! error_codes {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Identifies the cause of an error, whatever the wording of its message. It is displayed
        /// as the token `[Name]`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ErrorCode {
            $($(#[$doc])* $name,)*
        }

        impl ErrorCode {
            /// Every code.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The name in UpperCamelCase, without brackets.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }
        }
    };
}

error_codes! {
    /// Too few pools have capacity for a new, expanded or moved replica.
    InsufficientCapacity,
    /// Fewer nodes are eligible than the volume needs replicas.
    InsufficientNodes,
    /// A parameter is missing, malformed or unsupported.
    InvalidParameter,
    /// The driver or the kernel rejected a mount option.
    InvalidMountOption,
    /// The name or id belongs to an object with different parameters.
    NameConflict,
    /// A clone or restored volume would be smaller than its source.
    SmallerThanSource,
    /// The volume is still being created, imported or reverted.
    VolumeNotReady,
    /// A node failed to create its replica, so the volume was not created.
    ReplicaCreationFailed,
    /// An in-sync replica has not been expanded yet.
    ExpansionPending,
    /// The kernel refused to expand a mounted filesystem.
    OnlineResizeRefused,
    /// A filesystem was mounted, but could not be expanded to the size of its volume.
    FilesystemSmallerThanVolume,
    /// The volume is being deleted.
    VolumeDeleting,

    /// The volume is attached to another node, which is up.
    AttachedElsewhere,
    /// The volume is attached to a node that is down, and has not been fenced.
    AttachedNodeDown,
    /// The node that had the volume attached is still being fenced.
    FencingInProgress,
    /// A process or mount still uses the volume's device.
    VolumeInUse,
    /// The volume was detached while processes still used it.
    UsersLeftBehind,
    /// The failover controller is holding back the failover of a pod.
    FailoverBlocked,
    /// A pod would not fail over as its author probably expects.
    FailoverMisconfigured,
    /// The failover controller will not fail over a node.
    FailoverRefused,
    /// The device or filesystem under a mount has failed and must be staged again.
    VolumeDead,
    /// A pool has no free space beyond its reserve.
    PoolFull,
    /// A pool is about to run out of free space.
    PoolNearlyFull,
    /// Writes are waiting for free space in a pool.
    OutOfSpace,
    /// I/O is waiting for replicas that are unreachable, or whose disks have stalled.
    IoPaused,
    /// A filesystem has errors that need a manual check.
    FilesystemDamaged,
    /// A filesystem was repaired before it was mounted.
    FilesystemRepaired,
    /// The volume contains something other than the requested filesystem.
    FilesystemMismatch,
    /// Corrupt or unreadable blocks were rewritten from another replica.
    BlocksRepaired,
    /// The passphrase of an encrypted volume is missing or wrong.
    VolumeLocked,
    /// The access mode allows one pod, and another pod uses the volume.
    SingleWriterOnly,
    /// A system call on a device does not return.
    DeviceUnresponsive,
    /// A filesystem tool cannot be started.
    ToolMissing,
    /// The node's kernel cannot mount NFS 4.1, which shared volumes need.
    NfsClientMissing,
    /// A shared volume has no working server.
    ShareUnavailable,
    /// The node's session of a shared volume was fenced or replaced.
    ShareSessionEnded,
    /// The operation needs a volume that has no clients.
    VolumeShared,
    /// Two nodes have a device of the volume, for a live migration.
    VolumeMigrating,
    /// The target of a live migration cannot reach a replica.
    DataPathBroken,

    /// A snapshot was taken without syncing the filesystem first.
    SnapshotUnsynced,
    /// No node that has the required data is up.
    NoReplicaAvailable,
    /// The snapshot is being taken, or a volume is being created from it or reverted.
    SnapshotBusy,
    /// The replica cannot be moved or removed in its current state.
    ReplicaNotEligible,

    /// Fewer nodes have joined than the cluster needs to bootstrap.
    WaitingForVoters,
    /// The node lacks something that Holdfast needs, such as io_uring.
    RequirementMissing,
    /// The space for a pool file could not be allocated.
    PoolFileNotAllocated,
    /// The filesystem below a sparse pool file or below the Raft log is nearly full.
    FilesystemNearlyFull,
    /// The device for a new pool contains data.
    DeviceNotBlank,
    /// The node has lost its data directory or its Raft log.
    DataDirectoryLost,
    /// The node was removed from the cluster, and its id cannot be used again.
    NodeRemoved,
    /// The node's identity on disk contradicts the registry.
    RegistryMismatch,
    /// The device is not the pool that holds this node's replicas.
    PoolMismatch,
    /// The node cannot be removed because it has replicas or attached volumes.
    NodeInUse,
    /// A thread of the replicator stopped making progress.
    ThreadHung,
    /// The filesystem that holds the Raft log is full.
    RaftLogOutOfSpace,
    /// The node that the request is for is down.
    NodeDown,
    /// The node was added, but has never registered with the leader.
    NodeNotRegistered,
    /// A peer, pool or data directory belongs to another cluster.
    ClusterMismatch,
    /// A node or an operation needs another cluster version.
    VersionMismatch,

    /// Raft has no leader, or the leader cannot reach a quorum.
    NoQuorum,
    /// The caller's certificate does not permit the call.
    PermissionDenied,
    /// The volume, snapshot, replica or node does not exist.
    NotFound,
    /// Another operation on the same object is in flight, or changed it first.
    ConcurrentOperation,
}

impl ErrorCode {
    /// Returns `message` with this code in front of it: `[Name] message`.
    #[must_use]
    pub fn tag(self, message: impl fmt::Display) -> String {
        format!("{self} {message}")
    }

    /// The code with exactly this name, such as the reason of an Event.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }

    /// The first code in `text`, which may be a message that other programs have wrapped.
    #[must_use]
    pub fn find(text: &str) -> Option<Self> {
        text.split('[').skip(1).find_map(|rest| Self::from_name(rest.split_once(']')?.0))
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}]", self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_is_found_in_a_wrapped_message() {
        for &code in ErrorCode::ALL {
            let message = code.tag(ErrorCode::NotFound.tag("inner"));
            let event = format!("volumes=[data]: rpc error: code = Internal desc = {message}");
            assert_eq!(ErrorCode::find(&event), Some(code));
        }
    }

    #[test]
    fn only_a_known_name_in_brackets_is_a_code() {
        for text in ["", "NotFound", "code = NotFound", "NotFound]", "[NotFound", "[Other]", "[]"] {
            assert_eq!(ErrorCode::find(text), None, "{text}");
        }
    }
}
