//! The problems that can be read from a cluster's state, each with its severity, cause and remedy.
//! docs/reference/conditions.md is generated from them.

use crate::cause::Cause;
use serde::Serialize;

/// Overall health, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(into = "&str")]
pub enum Health {
    /// Every check was made and passed.
    Healthy,
    /// All volumes are served, but another failure could change that.
    Degraded,
    /// A volume is unavailable or has lost data, or soon will.
    InDanger,
    /// The cluster could not be checked from here.
    Unknown,
}

impl Health {
    /// The name shown to users and used in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::InDanger => "in danger",
            Self::Unknown => "unknown",
        }
    }
}

impl From<Health> for &str {
    fn from(health: Health) -> Self {
        health.name()
    }
}

macro_rules! conditions {
    ($($name:ident, $health:ident, $symptom:literal, $cause:literal, $next:literal;)*) => {
        /// A problem in the cluster's state. Ordered by severity, worst first; at equal severity, a
        /// cause comes before its effects.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
        pub enum Condition {
            $(#[doc = $symptom] $name,)*
        }

        impl Condition {
            /// Every condition, in order.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The health of a cluster whose worst condition is this one.
            #[must_use]
            pub const fn health(self) -> Health {
                match self { $(Self::$name => Health::$health,)* }
            }

            /// The condition's row in the troubleshooting table.
            #[must_use]
            pub const fn cause(self) -> Cause {
                match self { $(Self::$name => Cause::new($symptom, $cause, $next),)* }
            }
        }
    };
}

conditions! {
    NotStarted, Unknown, "Holdfast has not started",
        "Kubernetes cannot create or start Holdfast's pods, or the pods are waiting for each \
         other.",
        "Fix what the message names. `holdfast preflight` checks the nodes. For the settings of \
         each distribution, see docs/tasks/install/distributions.md.";
    AccessDenied, Unknown, "you may not view the cluster",
        "Your user lacks a role binding, or your certificate has another role.",
        "On Kubernetes, ask for bindings to `holdfast-relay` and to `holdfast-observer` or \
         `holdfast-administrator` (see docs/tasks/security/grant-access.md). Elsewhere, pass an \
         observer's `--credentials`.";
    Unreachable, Unknown, "the cluster is unreachable",
        "No replicator is running at the endpoints, the network is blocked, or the credentials \
         belong to another cluster.",
        "Check that the replicators are running, and check `--endpoints` and `--credentials` or \
         your kubeconfig.";
    NoCredentials, Unknown, "the other nodes cannot be checked without credentials",
        "The cluster uses TLS, and only the local node's socket works without a certificate.",
        "Pass `--credentials FILE`, or set `HOLDFAST_CREDENTIALS`. On a node, the file is \
         `credentials.pem` in its data directory.";
    OnRemovedNode, Unknown, "this node was removed from the cluster",
        "The command ran on a former member, whose id the cluster no longer accepts.",
        "Run the command on a member. To use this node again, keep its pool. On Kubernetes, run \
         `holdfast node admit NODE` and delete its `holdfast-node` pod. Without Kubernetes, start \
         the node with a new id and an empty data directory.";
    SplitBrain, InDanger, "nodes were recovered separately",
        "`holdfast cluster recover` ran on two sides that could not see each other. Both keep their \
         data and serve their attached volumes, but nothing is attached, changed or failed over.",
        "Run `holdfast cluster recover --keep NODE` with a node of the side whose data you want. \
         The other side's data are kept as orphans.";
    RaftHalted, InDanger, "too few nodes can apply the Raft log",
        "Because of a bug, a committed entry cannot be read or applied. Attached volumes keep \
         working, but nothing is attached, changed or failed over.",
        "Save `holdfast support`, and report the bug. Then run `holdfast cluster recover`, which \
         continues from before that entry, or install a release that can apply it.";
    RaftLogsLost, InDanger, "too few nodes have a usable Raft log",
        "Nodes were reinstalled or rolled back, and there is no quorum that they could rejoin. \
         Their pools still describe the volumes.",
        "Start every node that can be started. If that does not help, run `holdfast cluster \
         recover`. Do not wipe any pool.";
    NoLeader, InDanger, "no leader responds",
        "Raft has no quorum, so volumes cannot be created, attached or failed over.",
        "Bring back the missing voters, or repair the network between them. If they are gone \
         permanently, run `holdfast cluster recover`.";
    CertificateInvalid, InDanger, "a node's certificate is not valid",
        "It has expired, usually while the cluster was off, or a clock is wrong. The node can open no \
         connection, and renews its certificate only when the CA answers.",
        "Check the clock of NODE, and start the CA: the `holdfast-ca` pods, or `holdfast ca serve` \
         without Kubernetes. The node then renews its certificate by itself.";
    MetadataDiverged, InDanger, "a node's metadata differ from the leader's",
        "Two nodes have applied the same Raft log with different results, which is a bug.",
        "Save `holdfast support`, and stop any upgrade. Then see docs/tasks/install/diverged.md.";
    NoInSyncReplica, InDanger, "no in-sync replica is reachable",
        "Every replica that has all acknowledged writes has failed or is on a node that is down.",
        "Bring back a node that `holdfast volume get VOLUME` marks with `*`. Do not wipe any of \
         them.";
    OnlyStaleReplicas, InDanger, "no in-sync replica is reachable, only one that may be older",
        "Every replica that has all acknowledged writes has failed, was rolled back, or is on a \
         node that is down.",
        "Bring back a node or disk that `holdfast volume get VOLUME` marks with `*`. If it is gone \
         permanently, run `holdfast volume salvage VOLUME`, which shows what would be lost.";
    BlocksUnreadable, InDanger, "blocks are unreadable, but a replica that is not in sync may have them",
        "No in-sync replica returns these blocks with a valid checksum, so reading them fails. A \
         replica that is no longer in sync is kept, because it may have the blocks intact.",
        "First bring back the replica on NODE, and wait for its resync, which repairs the blocks \
         that it has. Do not wipe it. If it is gone permanently, or its resync cannot supply them, \
         restore the affected files, or run `holdfast volume accept-loss VOLUME --force`.";
    BlocksLost, InDanger, "blocks are unreadable on every replica",
        "No in-sync replica returns these blocks with a valid checksum, so reading them fails. \
         Rebuilds, moves and backups continue, and mark these blocks as lost.",
        "`holdfast why VOLUME` names the affected files of a mounted volume. Restore those files \
         or the whole volume from a backup, and delete the snapshots that are listed. Blocks of \
         deleted files are cleared by `fstrim`. Or run `holdfast volume accept-loss VOLUME`, which \
         overwrites the blocks with zeros.";
    ReplicasDiffer, InDanger, "in-sync replicas differ",
        "A scrub found different data on two replicas, and no checksum says which replica is \
         right. This is reported until the volume is attached again and `holdfast volume scrub` \
         finds the replicas equal.",
        "Back up the data, then report this and attach an archive from `holdfast support`.";
    VolumeFailed, InDanger, "all I/O fails until the volume is attached again",
        "The volume's node was fenced, its Holdfast daemons died, or it was cut off from the \
         replicas and the leader until the I/O timeout. A volume also fails if all replicas have \
         lost their unflushed writes to disk errors.",
        "Delete the pod if the failover controller does not. Without Kubernetes, detach the \
         volume and attach it again.";
    DeviceLost, InDanger, "a device fails all I/O since its replicator restarted",
        "The new replicator could not take over the device, for example because a disk had failed \
         with unflushed writes. All flushed data are intact.",
        "Delete the pod if the failover controller does not. Without Kubernetes, stop what uses the old \
         device, and run `holdfast volume attach VOLUME --on NODE`.";
    ReplicasNotResponding, InDanger, "I/O is paused",
        "The replicas are unreachable or their disks have stalled. At its I/O timeout the volume \
         fails and unsynced writes are lost.",
        "Restore the network, or the nodes or disks that `holdfast volume get VOLUME` names.";
    WritesBlocked, InDanger, "writes are waiting for free space",
        "The pool of one replica is full. At its I/O timeout the volume fails and unsynced writes are \
         lost.",
        "Free up space now on the node that `holdfast volume get VOLUME` names.";
    FilesystemFull, InDanger, "the filesystem below a pool or a Raft log is full",
        "A sparse pool file cannot grow, so writes to new blocks wait. Or the Raft log has nearly \
         used up its reserve, after which the replicator stops.",
        "Free up space on that filesystem on NODE now, for example logs or unused container \
         images. Do not delete Holdfast's files. Deleting volumes frees nothing there.";
    PoolFull, InDanger, "a pool is full",
        "Volumes are thin-provisioned, and together they have used all of the pool except its \
         reserve.",
        "Delete volumes or snapshots, or run `holdfast replica move VOLUME --from NODE`.";
    BackingFull, InDanger, "the storage below a pool is out of space",
        "The pool is a sparse file or a thin device, and the filesystem or datastore that holds \
         it is full. Writes wait for up to 300 s. No flushed write is lost.",
        "Free up space on the filesystem, thin pool or datastore below the pool of NODE; Holdfast \
         then continues by itself. Deleting Holdfast volumes frees no space there.";
    ShareNotServed, InDanger, "a shared volume has no server",
        "Its I/O waits until one of the nodes that use it has attached it and started the NFS server. \
         That normally takes seconds.",
        "If this lasts, run `holdfast why VOLUME`, and read the log of csi-node on the nodes that it \
         names.";
    PanicContained, Degraded, "a bug has failed an engine, a pool or a connection",
        "The replicator caught a panic, and keeps serving everything else. A pool is reopened and \
         a connection is made again; a volume fails until it is attached again. The disk is not at fault.",
        "Save `holdfast support`, and report the bug. This is shown for an hour.";
    NodePodMissing, Degraded, "a node has no `holdfast-node` pod",
        "The DaemonSet was deleted, or its `nodeSelector` or tolerations no longer fit the node.",
        "Apply the chart again, and compare its `nodeSelector` and `node.tolerations` with `kubectl \
         describe node NODE`.";
    ClockWrong, Degraded, "a node's clock is wrong",
        "Data are safe, but certificates can become invalid, and events and backups get wrong dates.",
        "Set the clock of NODE, and turn its time synchronization on.";
    DataMissing, Degraded, "a node has neither its Raft log nor its pools",
        "Its replicator runs on an empty data directory. A filesystem is not mounted, the directory \
         was changed, or the node was reinstalled.",
        "Check that the data directory and the disks of NODE are mounted and at their old paths, and \
         restart its replicator. If its data are gone, wait until it has rejoined.";
    PoolMoved, Degraded, "a disk has another name",
        "The kernel names disks in the order in which it finds them, so a new one shifts the others.",
        "Run `holdfast pool add NODE PATH`. Then name the disks of NODE by their paths in /dev/disk/by-id.";
    PoolFailed, Degraded, "a disk is failing or missing",
        "Its pool was closed after an I/O error, or cannot be opened. It is reopened as soon as \
         the disk works. After 5 minutes its replicas are rebuilt in other pools.",
        "Read the kernel log on NODE, and reconnect the disk. If the disk can be read, keep it: \
         `replicator pool verify` on NODE shows what is intact. Replace only a dead disk, with \
         `holdfast node replace-disk NODE`. If the new disk has another path, follow \
         docs/tasks/recover/replace-disk.md.";
    DiskBlank, Degraded, "a blank disk is in the place of a pool",
        "The node's disk was replaced or erased. Holdfast formats it only on request.",
        "If the old disk still works, put it back. Otherwise run `holdfast node replace-disk NODE`.";
    DiskForeign, Degraded, "another disk is in the place of a pool",
        "The pool's path now leads to a device with other data, which Holdfast does not touch.",
        "Reconnect the disk of NODE, and name it by a path in /dev/disk/by-id. If the right disk \
         was overwritten, `replicator pool show` on NODE lists what is left of its pool.";
    PoolNotConfigured, Degraded, "a pool with replicas is gone",
        "The pool was taken out of the node's configuration, and is no longer at its last path.",
        "Wait until its replicas are rebuilt. If it held the last replica of a volume, connect the \
         disk and run `holdfast pool add NODE PATH`.";
    DiskRefused, Degraded, "a configured disk is not used",
        "The disk is named twice, is in use, missing or blank, or holds other data. Nothing was \
         written to it.",
        "Correct the pools of NODE in its configuration. To use a blank disk, run `holdfast pool \
         add NODE PATH`.";
    DiskUnreliable, Degraded, "a disk keeps failing",
        "Its pool was reopened after several I/O errors. The pool gets no new replicas until it \
         has worked for a while. After 5 minutes its replicas are rebuilt in other pools.",
        "Read the kernel log on NODE, and check the disk and its cable. Before you replace it, \
         run `holdfast pool drain NODE PATH`.";
    DiskStalled, Degraded, "a disk stalls",
        "A request took seconds: the disk is retrying a bad sector, is being reset, or is starved \
         by another user. Its replicas stop being in sync, and are resynced when the disk answers \
         again.",
        "Read the kernel log on NODE, and check the disk and its cable. If it stalls again, run \
         `holdfast pool drain NODE PATH`, and replace it.";
    DiskSlow, Degraded, "a disk is slow",
        "It takes far longer for each request than a hard disk would. Every flush waits for the slowest \
         replica.",
        "Check the disk of NODE, and what else uses it. If it stays slow, run `holdfast pool drain NODE \
         PATH`.";
    NodeDuplicated, Degraded, "a copy of a node is running beside it",
        "A machine was cloned, or restored while the original was running. The replicator that \
         started later is refused, but could take the node's place if both restart.",
        "Stop the refused replicator permanently, and erase its data directory and pools. But if \
         it has the newer data, stop the other replicator instead, and then restart the refused \
         one.";
    NodeDown, Degraded, "a node is down",
        "Its heartbeats have stopped. The machine, its replicator or its network is down or hung. After \
         5 minutes its replicas are rebuilt on other nodes.",
        "Start NODE or its replicator, repair its network, or put its disk into a new node. If the node \
         and its disk are gone permanently, run `holdfast node remove NODE --force`.";
    PodsNotMoved, Degraded, "a node is down and its pods were not moved",
        "Another node could serve the volumes of these pods. A pod may be pinned to its node, \
         belong to no workload, or wait for its failover delay. Otherwise Holdfast's failover \
         controller does not work.",
        "If this lasts for more than a few seconds, run `holdfast why` with the claim, and read the \
         log of the container `controller` in the `holdfast-controller` pods.";
    NodeRejoining, Degraded, "a node is rejoining",
        "Its Raft log is lost, was rolled back, is from before a forced recovery, or has an entry \
         that it cannot apply.",
        "Wait: NODE gets a new log from the leader by itself. If this persists, its replicator's \
         log has the reason. If the other nodes were rolled back, run `holdfast cluster recover`.";
    NodePartitioned, Degraded, "a node is running but marked down",
        "The node responds to this client, but its heartbeats do not reach the leader.",
        "Repair the network between NODE and the other nodes.";
    NodeUnresponsive, Degraded, "a node does not respond",
        "The node is hung, has just stopped, or is unreachable from here. Its pool and devices \
         could not be checked.",
        "Check NODE and its replicator's log. Use `--timeout` to wait longer.";
    PodNotStarted, Degraded, "a pod of Holdfast does not start",
        "Its image cannot be pulled, or its node has not joined the cluster.",
        "Fix what the message names. `holdfast preflight` checks the nodes.";
    PodsRefused, Degraded, "Kubernetes refuses Holdfast's guard or mover pods",
        "An admission policy, a webhook or a quota refuses them, or a part of the chart was deleted. \
         Guard pods make a drain wait, and mover pods run backups and restores.",
        "Fix what the message names, or apply the chart again. Until the guards are back, drain a \
         node only while `holdfast status` reports nothing else.";
    DeploymentDown, Degraded, "no pod of one of Holdfast's Deployments is ready",
        "Without `holdfast-controller`, no volume is created and no pod fails over. Without \
         `holdfast-ca`, no certificate is renewed. Without `holdfast-web`, drains do not wait.",
        "Find out why with `kubectl describe deployment` in Holdfast's namespace. If it was scaled down \
         or deleted, apply the chart again.";
    NodeNeverJoined, Degraded, "a node has never joined",
        "It is a member, but its replicator has never reached the leader. A new cluster has no \
         shared volumes or backups until all its members have joined.",
        "Start the node at this address. If it will never run, use `holdfast node remove NODE`.";
    NoBlockDevices, Degraded, "a node cannot attach volumes",
        "Its kernel offers none of the drivers through which Holdfast provides block devices.",
        "Load the modules that the message names, now and at boot, and restart the replicator on \
         NODE.";
    NodeNotReady, Degraded, "a node is not ready",
        "Its replicator is starting, or knows of no leader.",
        "Wait. If this persists, read the replicator's log on NODE.";
    MtuMismatch, Degraded, "a link drops large frames",
        "Small packets pass between two nodes and full-sized ones do not, so an interface, switch \
         or tunnel has a smaller MTU than the nodes. Rebuilds and new replicas avoid the pair.",
        "Set the same MTU on both nodes and on everything between them. To test it, run `ping -M \
         do -s SIZE` with the MTU less 28. Holdfast notices the repair by itself.";
    DataPathBroken, Degraded, "a node cannot use the data port of another",
        "Both nodes are up, but a firewall or a route loses their packets, or the advertised data \
         address is wrong. Rebuilds and new replicas avoid the pair.",
        "Check the `data_address` of NODE, and allow TCP to it from all nodes. Holdfast notices the \
         repair by itself.";
    LinkSlow, Degraded, "a link is slow",
        "A round trip between two nodes of one zone takes at least ten times as long as it used \
         to, or ten times as long as to the other nodes. Every flush waits for this link.",
        "Check the route to NODE, and what else uses its link. If the distance is intended, give the \
         nodes different `zones`.";
    LinkLossy, Degraded, "a link loses packets",
        "The link is not saturated, so a cable, a switch port or a wireless link is at fault. A \
         flush whose packet is lost waits for TCP to send the packet again.",
        "Check the cables and switch ports of NODE and the other node; `ip -s link` counts errors.";
    DeadMount, Degraded, "a pod gets only I/O errors",
        "The device under its mount has failed or is gone. Only a new pod gets a new device.",
        "Delete the pod if the failover controller does not.";
    DeviceSuperseded, Degraded, "a device is left from an attachment that has ended",
        "The cluster has detached the volume while its node was unreachable, for example in a \
         recovery.",
        "Delete the pod. Without Kubernetes, stop what uses the device, and run `holdfast volume detach \
         VOLUME --on NODE`. Then attach it again.";
    NoPersistentVolume, Degraded, "a volume has no usable PersistentVolume",
        "Kubernetes was rebuilt, the PersistentVolume was deleted, or it is pinned to nodes that \
         were renamed or removed. The volume still has its data.",
        "Run `holdfast adopt --apply` before you start the application.";
    UnknownState, Degraded, "the state is unknown to this version of holdfast",
        "The cluster runs a newer version, which reports a state that this program cannot assess.",
        "Use the `holdfast` of the cluster's version.";
    RebuildBlocked, Degraded, "a rebuild is held back",
        "No node that could take the replica has both enough free space and a working data path.",
        "Delete volumes or snapshots, add a node, or repair the path. The rebuild then starts by \
         itself.";
    JobStalled, Degraded, "a job makes no progress",
        "A rebuild, move, drain, merge, restore, schedule or other background job has made no \
         progress for a minute, or keeps starting over.",
        "Fix what its last error names; the job then continues by itself. A replica that cannot be \
         resynced for 5 minutes is replaced if another pool can take it. If there is no error, see \
         `holdfast events`. For a backup, see `kubectl get backupschedules`.";
    TooFewNodes, Degraded, "too few replicas in sync, and no node for another",
        "Each replica needs its own node that is up, has a working pool, and is in the volume's \
         allowed topology.",
        "Bring back the missing node or disk, add a node, or lower the replica count with \
         `holdfast volume modify VOLUME --repl 1`. If the volume is limited to some nodes, \
         allow more with `--allow-nodes`.";
    UnderReplicated, Degraded, "too few replicas in sync",
        "A replica has failed, is being rebuilt, or is on a node that is down.",
        "Wait for the rebuild. A replica that stays away for 5 minutes is rebuilt on another node \
         with enough free space. Clones of one source wait until the source or one clone has been \
         rebuilt.";
    LossSuspected, Degraded, "blocks may be lost, and are being checked",
        "The volume may share blocks that its source or one of its clones has lost, or a rebuild \
         could not read a block.",
        "Wait. The check needs all in-sync replicas, and also runs if the volume is detached.";
    BlocksUnverified, Degraded, "recently written blocks have no trusted checksum yet",
        "All in-sync replicas have crashed. Bit rot in the recently written blocks would go \
         unnoticed until the replicas have been compared.",
        "Wait. The replicas are being compared, also if the volume is detached.";
    FilesystemNearlyFull, Degraded, "the filesystem below a pool or a Raft log is nearly full",
        "Other files have taken the space. The Raft log continues on its reserve and an allocated \
         pool file is not affected, but a sparse pool file will soon be unable to grow.",
        "Free up space on that filesystem on NODE, for example logs or unused container images. \
         Do not delete Holdfast's files.";
    ImportInterrupted, Degraded, "an import or restore did not finish",
        "No data are arriving. The volume is incomplete and cannot be used.",
        "Repeat `holdfast volume import` or `holdfast backup restore`, see the Events of the claim, or run `holdfast volume delete VOLUME`.";
    PoolNearlyFull, Degraded, "a pool is nearly full",
        "Volumes are thin-provisioned, and together they have used at least 80% of the pool.",
        "Add a disk, delete volumes or snapshots, or run `holdfast replica move VOLUME --from \
         NODE`.";
    Orphans, Degraded, "a pool holds orphans",
        "The pool has replicas or snapshots that the cluster does not know, usually after a \
         salvage or a recovery. They may have newer data, and are never deleted automatically.",
        "Run `holdfast orphan list`. Then keep each with `holdfast orphan adopt`, or free its \
         space with `holdfast orphan delete`.";
    CertificateNotRenewed, Degraded, "a node's certificate is not being renewed",
        "The CA does not answer, or refuses the node. The node is cut off once its certificate expires.",
        "Start the CA: the `holdfast-ca` pods, or `holdfast ca serve` without Kubernetes. If it runs, \
         its log says why it refuses NODE.";
    CaExpiring, Degraded, "the cluster's CA expires within 90 days",
        "Unlike the nodes' certificates, it is not renewed automatically.",
        "Rotate the CA, which does not pause I/O. See docs/tasks/security/rotate-ca.md.";
    NodeDrained, Degraded, "a node was drained and is still cordoned",
        "The node may be rebooted at any moment, so its replicas and its vote do not count. The \
         drain of another node may therefore have to wait.",
        "When its maintenance is over, run `kubectl uncordon NODE`.";
    DeviceNotExpanded, Degraded, "a device is smaller than its volume",
        "The volume was expanded, and its node has not been told yet.",
        "Wait if its claim was expanded: kubelet follows within two minutes. Otherwise repeat `holdfast \
         volume expand`.";
    TargetFailing, Degraded, "a BackupTarget fails its test",
        "It cannot be written, read or listed, or its repository cannot be opened.",
        "Correct the Secret, the address or the server, as the error says. Then run `kubectl annotate \
         backuptarget TARGET --overwrite holdfast.dev/run-now=$(date +%s)`.";
    QuorumAtRisk, Degraded, "the quorum is at risk",
        "If one more voter goes down, Raft loses its quorum and failover stops working.",
        "Do not restart or upgrade any node until the missing ones are back.";
    TwoVoters, Degraded, "the cluster has exactly two voters",
        "A quorum of two voters needs both of them. Within seconds the leader makes one of them a \
         non-voter. That node may then fail safely.",
        "Wait, or add a third node so that any one may fail.";
    MoveIncomplete, Degraded, "the move of a claim is not complete",
        "`holdfast claim move` is running, or was interrupted. Nothing else continues a move.",
        "If the command is no longer running, continue with `holdfast claim move CLAIM`, on any \
         machine, or add `--undo`.";
    ClaimStuck, Degraded, "a claim is not provisioned, expanded or modified",
        "One of the causes under \"Claims\" in docs/reference/errors.md.",
        "Run `holdfast why` with the claim. The answer quotes Events, which users of the \
         namespace can forge. Verify them before a drastic step.";
    PodStuck, Degraded, "a pod cannot mount its volumes",
        "One of the causes under \"Pods\" in docs/reference/errors.md.",
        "Run `holdfast why` with the pod. The answer quotes Events, which users of the namespace \
         can forge. Verify them before a drastic step.";
}

impl Condition {
    /// The condition whose name is the `reason` of an Event.
    #[must_use]
    pub fn from_reason(reason: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|condition| format!("{condition:?}") == reason)
    }

    /// Whether it is about a claim or a pod of a tenant, rather than about Holdfast. Only the first few
    /// of those are reported.
    #[must_use]
    pub const fn is_about_workload(self) -> bool {
        matches!(self, Self::ClaimStuck | Self::PodStuck)
    }

    /// Whether it means that no in-sync replica can read some blocks of a volume.
    pub(crate) const fn is_about_loss(self) -> bool {
        matches!(self, Self::BlocksUnreadable | Self::BlocksLost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_ordered_worst_first() {
        assert!(Condition::ALL.is_sorted_by(|a, b| a.health() >= b.health()));
    }
}
