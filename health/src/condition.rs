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
    /// The data of all volumes are available, but a part has failed or redundancy is reduced.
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
        "Fix what the message names. To check the nodes, run `holdfast preflight`. For the settings \
         of each distribution, see docs/tasks/install/distributions.md.";
    AccessDenied, Unknown, "you may not view the cluster",
        "Your Kubernetes user lacks a role binding, or your certificate has a role that may not view \
         the cluster.",
        "On Kubernetes, ask for two role bindings: one to `holdfast-relay`, and one to either \
         `holdfast-observer` or `holdfast-administrator` (see docs/tasks/security/grant-access.md). \
         Without Kubernetes, pass an observer's credentials with `--credentials`.";
    Unreachable, Unknown, "the cluster is unreachable",
        "No replicator is running at the endpoints, the network is blocked, or the credentials \
         belong to another cluster.",
        "Check that the replicators are running. Then check how you connect: either your kubeconfig, \
         or the options `--endpoints` and `--credentials`.";
    NoCredentials, Unknown, "the other nodes cannot be checked without credentials",
        "The cluster uses TLS, and only the local node's socket works without a certificate.",
        "Pass `--credentials FILE`, or set `HOLDFAST_CREDENTIALS`. On a node, the file is \
         `credentials.pem` in its data directory.";
    OnRemovedNode, Unknown, "this node was removed from the cluster",
        "The command ran on a node that is no longer a member. The cluster does not accept that \
         node's id any more.",
        "Run the command on a member. If you want this node to join again, keep its pool. On \
         Kubernetes, then run `holdfast node admit NODE` and delete the node's `holdfast-node` pod. \
         Without Kubernetes, start the node with a new id and an empty data directory.";
    SplitBrain, InDanger, "nodes were recovered separately",
        "`holdfast cluster recover` ran on two sides of the cluster that could not reach each other. \
         Both sides keep their data, and serve the volumes that are already attached. But no volume \
         can be attached, changed or failed over.",
        "Choose the side whose data you want. Run `holdfast cluster recover --keep NODE`, and name a \
         node of that side. The other side's data are kept as orphans.";
    RaftHalted, InDanger, "too few nodes can apply the Raft log",
        "Because of a bug, a committed entry of the Raft log cannot be read or applied. Attached \
         volumes keep working, but no volume can be attached, changed or failed over.",
        "Save an archive with `holdfast support`, and report the bug. Then either run `holdfast \
         cluster recover`, or install a release that can apply the entry. A recovery continues from \
         the state before that entry.";
    RaftLogsLost, InDanger, "too few nodes have a usable Raft log",
        "Nodes were reinstalled or rolled back, and there is no quorum that they could rejoin. The \
         pools of these nodes still record which volumes they store.",
        "Start every node that can be started. If that does not help, run `holdfast cluster \
         recover`. Do not wipe any pool.";
    NoLeader, InDanger, "no leader responds",
        "Raft has no quorum, so volumes cannot be created, attached or failed over.",
        "Bring back the missing voters, or repair the network between them. If they are gone \
         permanently, run `holdfast cluster recover`.";
    CertificateInvalid, InDanger, "a node's certificate is not valid",
        "Either the certificate has expired, usually while the cluster was off, or a clock is wrong. \
         The node cannot open any connection. It can renew its certificate only when the CA answers.",
        "Check the clock of NODE, and start the CA. On Kubernetes, the CA runs in the `holdfast-ca` \
         pods. Without Kubernetes, run `holdfast ca serve`. The node then renews its certificate by \
         itself.";
    MetadataDiverged, InDanger, "a node's metadata differ from the leader's",
        "Two nodes have applied the same Raft log with different results, which is a bug.",
        "Save an archive with `holdfast support`, and stop any upgrade. Then see \
         docs/tasks/install/diverged.md.";
    NoInSyncReplica, InDanger, "no in-sync replica is reachable",
        "Only an in-sync replica holds every acknowledged write. Each in-sync replica has failed or is \
         on a node that is down.",
        "Bring back a node that `holdfast volume get VOLUME` marks with `*`. Do not wipe any of the \
         marked nodes.";
    OnlyStaleReplicas, InDanger, "no in-sync replica is reachable, only one that may be older",
        "Only an in-sync replica holds every acknowledged write. Each in-sync replica has failed, was \
         rolled back, or is on a node that is down.",
        "Bring back a node or disk that `holdfast volume get VOLUME` marks with `*`. If the marked \
         nodes or disks are gone permanently, run `holdfast volume salvage VOLUME`. That command \
         shows what you would lose by continuing from the older replica.";
    BlocksUnreadable, InDanger, "blocks are unreadable, but a replica that is not in sync may have them",
        "No in-sync replica returns these blocks with a valid checksum, so reading them fails. \
         Holdfast keeps a replica that is no longer in sync, because that replica may have the blocks \
         intact.",
        "First bring back the replica on NODE, and wait for its resync. The resync repairs the blocks \
         that this replica still has. Do not wipe the replica. If the replica is gone permanently, or \
         cannot supply the blocks, you have two choices: restore the affected files, or run `holdfast \
         volume accept-loss VOLUME --force`.";
    BlocksLost, InDanger, "blocks are unreadable on every replica",
        "No in-sync replica returns these blocks with a valid checksum, so reading them fails. \
         Rebuilds, moves and backups continue, and mark these blocks as lost.",
        "`holdfast why VOLUME` names the affected files of a mounted volume. Restore those files or \
         the whole volume from a backup, and delete the snapshots that are listed as damaged. If the \
         lost blocks belong to deleted files, `fstrim` clears them. Instead of restoring, you can run \
         `holdfast volume accept-loss VOLUME`, which overwrites the lost blocks with zeros.";
    ReplicasDiffer, InDanger, "in-sync replicas differ",
        "A disk cannot read a block even after Holdfast has rewritten it. Or two replicas have \
         different data, and no checksum says which replica is right; those replicas become equal when \
         the volume is attached again. The condition ends when `holdfast volume scrub` finds the \
         replicas equal.",
        "If `holdfast events` shows repeated `BlocksRepaired` for one pool, replace that disk, and scrub \
         the volume. Otherwise back up the data, and report the problem with an archive from `holdfast \
         support`.";
    VolumeFailed, InDanger, "all I/O fails until the volume is attached again",
        "The node to which the volume is attached was fenced, or the Holdfast daemons on that node \
         died. Or that node could reach neither the replicas nor the leader until the I/O timeout \
         expired. A volume also fails if all replicas have lost their unflushed writes to disk \
         errors.",
        "Delete the pod if the failover controller does not delete it. Without Kubernetes, detach the \
         volume and attach it again.";
    DeviceLost, InDanger, "a device fails all I/O since its replicator restarted",
        "The new replicator could not take over the volume's block device. One possible reason is that \
         a failed disk has lost unflushed writes. All flushed data are intact.",
        "Delete the pod if the failover controller does not delete it. Without Kubernetes, stop the \
         programs that use the old device, and run `holdfast volume attach VOLUME --on NODE`.";
    ReplicasNotResponding, InDanger, "I/O is paused",
        "The replicas are unreachable or their disks have stalled. If this lasts until the volume's \
         I/O timeout, the volume fails and unflushed writes are lost.",
        "Repair the network, or bring back the nodes or disks that `holdfast volume get VOLUME` \
         names.";
    WritesBlocked, InDanger, "writes are waiting for free space",
        "The pool of one replica is full. If this lasts until the volume's I/O timeout, the volume \
         fails and unflushed writes are lost.",
        "Free up space now on the node that `holdfast volume get VOLUME` names.";
    FilesystemFull, InDanger, "the filesystem below a pool or a Raft log is full",
        "If the filesystem holds a sparse pool file, that file cannot grow, so writes to new blocks \
         wait. If the filesystem holds the Raft log, the log has nearly used up the space that is \
         reserved for it. The replicator stops when that space runs out.",
        "Free up space on that filesystem on NODE now, for example by deleting logs or unused \
         container images. Do not delete Holdfast's files. Deleting volumes frees nothing there.";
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
        "One of the nodes that use the volume must attach it and start the NFS server. Until then, \
         the volume's I/O waits. That normally takes seconds.",
        "If this lasts, run `holdfast why VOLUME`. Then read the log of csi-node on the nodes that \
         the answer names.";
    PanicContained, Degraded, "a bug has failed an engine, a pool or a connection",
        "The replicator caught a panic, and keeps serving everything else. If the panic was in a pool \
         or a connection, the replicator reopens that pool or connection. If it was in a volume's \
         engine, the volume fails until it is attached again. The disk is not at fault.",
        "Save an archive with `holdfast support`, and report the bug. The condition is shown for an \
         hour.";
    NodePodMissing, Degraded, "a node has no `holdfast-node` pod",
        "The DaemonSet was deleted, or its `nodeSelector` or tolerations no longer fit the node.",
        "Apply the chart again, and compare its `nodeSelector` and `node.tolerations` with `kubectl \
         describe node NODE`.";
    ClockWrong, Degraded, "a node's clock is wrong",
        "Data are safe, but certificates can become invalid, and events and backups get wrong dates.",
        "Set the clock of NODE, and turn its time synchronization on.";
    DataMissing, Degraded, "a node has neither its Raft log nor its pools",
        "The node's replicator runs on an empty data directory. There are three possible reasons: a \
         filesystem is not mounted, the directory was changed, or the node was reinstalled.",
        "Check that the data directory and the disks of NODE are mounted and at their old paths. Then \
         restart the node's replicator. If the data are really gone, wait until the node has rejoined \
         the cluster.";
    PoolMoved, Degraded, "a disk has another name",
        "The kernel names disks in the order in which it finds them. Adding a disk can therefore \
         change the names of the other disks.",
        "Run `holdfast pool add NODE PATH`. Then, in the configuration of NODE, name the disks by \
         their paths in /dev/disk/by-id.";
    PoolFailed, Degraded, "a disk is failing or missing",
        "The pool on this disk was closed after an I/O error, or cannot be opened. Holdfast reopens \
         the pool as soon as the disk works. If the pool stays closed for 5 minutes, its replicas are \
         rebuilt in other pools.",
        "Read the kernel log on NODE, and reconnect the disk. If the disk can be read, keep it: \
         `replicator pool verify` on NODE shows what is intact. Replace the disk only if it is dead. \
         To do so, run `holdfast node replace-disk NODE`. If the new disk has another path, follow \
         docs/tasks/recover/replace-disk.md.";
    DiskBlank, Degraded, "a blank disk is in the place of a pool",
        "The node's disk was replaced or erased. Holdfast formats the blank disk only on request.",
        "If the old disk still works, put it back. Otherwise run `holdfast node replace-disk NODE`.";
    DiskForeign, Degraded, "another disk is in the place of a pool",
        "The pool's path now leads to a device with other data, which Holdfast does not touch.",
        "Reconnect the pool's own disk to NODE. In the configuration, name that disk by a path in \
         /dev/disk/by-id. If the pool's own disk was overwritten, `replicator pool show` on NODE \
         lists what is left of the pool.";
    PoolNotConfigured, Degraded, "a pool with replicas is gone",
        "The pool was taken out of the node's configuration, and is no longer at its last path.",
        "Wait until the pool's replicas are rebuilt. If the pool held the last replica of a volume, \
         connect the disk and run `holdfast pool add NODE PATH`.";
    DiskRefused, Degraded, "a configured disk is not used",
        "The configuration names the disk twice, or the disk is already in use, is missing, is blank, \
         or holds other data. Holdfast has written nothing to the disk.",
        "Correct the list of pools in the configuration of NODE. To use a blank disk, run `holdfast \
         pool add NODE PATH`.";
    DiskUnreliable, Degraded, "a disk keeps failing",
        "The pool on this disk was reopened after several I/O errors. The pool gets no new replicas \
         until it has worked for a while. If the condition lasts for 5 minutes, the pool's replicas \
         are rebuilt in other pools.",
        "Read the kernel log on NODE, and check the disk and its cable. Before you replace the disk, \
         run `holdfast pool drain NODE PATH`.";
    DiskStalled, Degraded, "a disk stalls",
        "A request to the disk took seconds. The disk is retrying a bad sector, is being reset, or is \
         overloaded by another workload. The replicas on the disk fall out of sync. They are resynced \
         when the disk answers again.",
        "Read the kernel log on NODE, and check the disk and its cable. If the disk stalls again, run \
         `holdfast pool drain NODE PATH`, and replace the disk.";
    DiskSlow, Degraded, "a disk is slow",
        "Each request to this disk takes far longer than it would even on a spinning hard disk. Every \
         flush waits for the slowest replica.",
        "Check the disk of NODE, and find out what else uses it. If the disk stays slow, run \
         `holdfast pool drain NODE PATH`.";
    NodeDuplicated, Degraded, "a copy of a node is running beside it",
        "A machine was cloned, or restored while the original was running. Two replicators now claim \
         to be the same node. The cluster refuses the one that started later. If both restart, the \
         refused one could take the node's place.",
        "Stop the refused replicator permanently, and erase its data directory and pools. But if the \
         refused replicator has the newer data, do not erase them. Stop the other replicator instead, \
         and then restart the refused one.";
    NodeDown, Degraded, "a node is down",
        "Its heartbeats have stopped. The machine, its replicator or its network is down or hung. If \
         the node stays down for 5 minutes, its replicas are rebuilt on other nodes.",
        "Start NODE or its replicator, repair its network, or put its disk into a new node. If the node \
         and its disk are gone permanently, run `holdfast node remove NODE --force`.";
    PodsNotMoved, Degraded, "a node is down and its pods were not moved",
        "The pods do not run on another node yet, although one could serve their volumes. A pod is \
         not moved if it is pinned to its node, belongs to no workload, or is still waiting for its \
         failover delay. Its replacement may also still be starting. If none of these applies, \
         Holdfast's failover controller is not working.",
        "If this lasts for more than a few seconds, run `holdfast why` with the name of the pod's \
         claim. Also read the log of the container `controller` in the `holdfast-controller` pods.";
    NodeRejoining, Degraded, "a node is rejoining",
        "The node cannot use its Raft log. The log is lost, was rolled back, is from before a forced \
         recovery, or has an entry that the node cannot apply.",
        "Wait: NODE gets a new Raft log from the leader by itself. If the condition persists, look \
         for the reason in the log messages of the node's replicator. In one case this node is right: \
         you have restored the other nodes from older disk images. Then run `holdfast cluster \
         recover`.";
    NodePartitioned, Degraded, "a node is running but marked down",
        "The node responds to this client, but its heartbeats do not reach the leader.",
        "Repair the network between NODE and the other nodes.";
    NodeUnresponsive, Degraded, "a node does not respond",
        "The node is hung, has just stopped, or is unreachable from here. Its pool and devices \
         could not be checked.",
        "Check NODE and its replicator's log. Use `--timeout` to wait longer.";
    PodNotStarted, Degraded, "a pod of Holdfast does not start",
        "The pod's image cannot be pulled, or the pod's node has not joined the cluster.",
        "Fix what the message names. To check the nodes, run `holdfast preflight`.";
    PodsRefused, Degraded, "Kubernetes refuses Holdfast's guard or mover pods",
        "An admission policy, a webhook or a quota refuses these pods, or a part of the chart was \
         deleted. Guard pods make `kubectl drain` wait until it is safe to stop the node. Mover pods \
         run backups and restores.",
        "Fix what the message names, or apply the chart again. Until the guard pods are back, drain a \
         node only while `holdfast status` reports no other problem.";
    DeploymentDown, Degraded, "no pod of one of Holdfast's Deployments is ready",
        "Without `holdfast-controller`, no volume is created and no pod fails over. Without \
         `holdfast-ca`, no certificate is renewed. Without `holdfast-web`, `kubectl drain` does not \
         wait until it is safe to stop a node.",
        "Find out why with `kubectl describe deployment` in Holdfast's namespace. If it was scaled down \
         or deleted, apply the chart again.";
    NodeNeverJoined, Degraded, "a node has never joined",
        "The node is a member of the cluster, but its replicator has never reached the leader. A new \
         cluster has no shared volumes or backups until all its members have joined.",
        "Start the node at the address that the message names. If the node will never run, use \
         `holdfast node remove NODE`.";
    NoBlockDevices, Degraded, "a node cannot attach volumes",
        "The node's kernel offers none of the drivers through which Holdfast provides block devices.",
        "Load the kernel modules that the message names, and make sure that they are also loaded at \
         boot. Then restart the replicator on NODE.";
    NodeNotReady, Degraded, "a node is not ready",
        "The node's replicator is starting or restarting, or does not know of a Raft leader.",
        "Wait. If this persists, read the replicator's log on NODE.";
    MtuMismatch, Degraded, "a link drops large frames",
        "Small packets pass between two nodes, but full-sized packets do not. This means that an \
         interface, switch or tunnel between the nodes has a smaller MTU than they have. Holdfast \
         avoids this pair of nodes for rebuilds and new replicas.",
        "Set the same MTU on both nodes and on everything between them. To test the link, run `ping \
         -M do -s SIZE`, where SIZE is the MTU minus 28. Holdfast notices the repair by itself.";
    DataPathBroken, Degraded, "a node cannot use the data port of another",
        "Both nodes are up. Either a firewall or a route drops the packets between them, or the \
         advertised data address is wrong. Holdfast avoids this pair of nodes for rebuilds and new \
         replicas.",
        "Check the `data_address` of NODE, and allow TCP to that address from all nodes. Holdfast \
         notices the repair by itself.";
    LinkSlow, Degraded, "a link is slow",
        "The link connects two nodes in the same zone. A round trip on it takes at least ten times as \
         long as it once did, or as on another link of the same node. Every flush waits for this \
         link.",
        "Check the route to NODE, and find out what else uses the link. If the nodes are meant to be \
         far apart, put them in different zones with the setting `zones`.";
    LinkLossy, Degraded, "a link loses packets",
        "The link loses packets although it is not saturated, so a cable, a switch port or a wireless \
         link is at fault. If a packet of a flush is lost, the flush waits until TCP has sent that \
         packet again.",
        "Check the cables and switch ports of NODE and the other node. `ip -s link` shows the error \
         counters of a node's interfaces.";
    DeadMount, Degraded, "a pod gets only I/O errors",
        "The block device that the pod has mounted has failed or is gone. Only a new pod gets a new \
         device.",
        "Delete the pod if the failover controller does not delete it.";
    DeviceSuperseded, Degraded, "a device is left from an attachment that has ended",
        "The cluster has detached the volume while its node was unreachable, for example in a \
         recovery. The old block device still exists on that node.",
        "Delete the pod. Without Kubernetes, stop the programs that use the device, and run `holdfast \
         volume detach VOLUME --on NODE`. Then attach the volume again.";
    NoPersistentVolume, Degraded, "a volume has no usable PersistentVolume",
        "Kubernetes was rebuilt, the PersistentVolume was deleted, or the PersistentVolume is pinned \
         to nodes that were renamed or removed. The volume still has its data.",
        "Run `holdfast adopt --apply` before you start the application.";
    UnknownState, Degraded, "the state is unknown to this version of holdfast",
        "The cluster runs a newer version, which reports a state that this program cannot assess.",
        "Use a `holdfast` command that has the same version as the cluster.";
    RebuildBlocked, Degraded, "a rebuild is held back",
        "Each node that could take the replica lacks either free space or a working network path for \
         the data.",
        "Delete volumes or snapshots, add a node, or repair the network path. The rebuild then starts \
         by itself.";
    JobStalled, Degraded, "a job makes no progress",
        "A rebuild, move, drain, merge, restore, schedule or other background job has made no \
         progress for a minute, or keeps starting over.",
        "Fix the problem that the job's last error names. The job then continues by itself. If a \
         replica cannot be resynced for 5 minutes, Holdfast replaces it, provided that another pool \
         can take it. If the job shows no error, see `holdfast events`. For a backup, see `kubectl \
         get backupschedules`.";
    TooFewNodes, Degraded, "too few replicas in sync, and no node can take a new replica",
        "Each replica needs a node of its own. That node must be up, have a working pool, and be in \
         the volume's allowed topology.",
        "Bring back the missing node or disk, add a node, or lower the replica count with \
         `holdfast volume modify VOLUME --repl 1`. If the volume is limited to some nodes, \
         allow more with `--allow-nodes`.";
    UnderReplicated, Degraded, "too few replicas in sync",
        "A replica has failed, is being rebuilt, or is on a node that is down.",
        "Wait for the rebuild. If a replica stays unavailable for 5 minutes, Holdfast rebuilds it on \
         another node with enough free space. A volume and its clones share data, so Holdfast rebuilds \
         one of them first. The rest of these volumes normally wait until that rebuild has finished.";
    LossSuspected, Degraded, "blocks may be lost, and are being checked",
        "The volume's source or one of its clones has lost blocks, and the volume may share those \
         blocks. Or a rebuild could not read a block.",
        "Wait. The check can run only while all in-sync replicas are available. It runs even if the \
         volume is detached.";
    BlocksUnverified, Degraded, "recently written blocks have no trusted checksum yet",
        "All in-sync replicas have crashed. Until the replicas have been compared, Holdfast cannot \
         detect corruption in the recently written blocks.",
        "Wait. Holdfast compares the replicas by itself, even if the volume is detached.";
    FilesystemNearlyFull, Degraded, "the filesystem below a pool or a Raft log is nearly full",
        "Other files have taken the space. The Raft log keeps working, because space is reserved for \
         it. A fully allocated pool file is not affected. But a sparse pool file will soon be unable \
         to grow.",
        "Free up space on that filesystem on NODE, for example by deleting logs or unused container \
         images. Do not delete Holdfast's files.";
    ImportInterrupted, Degraded, "an import or restore did not finish",
        "The import or restore no longer sends data to the volume. The volume is incomplete and \
         cannot be used.",
        "Repeat `holdfast volume import` or `holdfast backup restore`. If the volume belongs to a \
         claim, see the Events of the claim. If you no longer need the volume, run `holdfast volume \
         delete VOLUME`.";
    PoolNearlyFull, Degraded, "a pool is nearly full",
        "Volumes are thin-provisioned, and together they have used at least 80% of the pool.",
        "Add a disk, delete volumes or snapshots, or run `holdfast replica move VOLUME --from \
         NODE`.";
    Orphans, Degraded, "a pool holds orphans",
        "The pool has replicas or snapshots that the cluster does not know, usually after a salvage \
         or a recovery. These orphans may have newer data than the cluster's volumes, so Holdfast \
         never deletes them automatically.",
        "Run `holdfast orphan list`. Then decide for each orphan: keep it with `holdfast orphan \
         adopt`, or free its space with `holdfast orphan delete`.";
    CertificateNotRenewed, Degraded, "a node's certificate is not being renewed",
        "The CA does not answer, or refuses the node. The node is cut off once its certificate expires.",
        "Start the CA. On Kubernetes, the CA runs in the `holdfast-ca` pods. Without Kubernetes, run \
         `holdfast ca serve`. If the CA is already running, its log says why it refuses NODE.";
    CaExpiring, Degraded, "the cluster's CA expires within 90 days",
        "Unlike the nodes' certificates, the CA's certificate is not renewed automatically.",
        "Rotate the CA, which does not pause I/O. See docs/tasks/security/rotate-ca.md.";
    NodeDrained, Degraded, "a node was drained and is still cordoned",
        "Holdfast expects a drained node to reboot at any moment, and so does not rely on the node's \
         replicas or on its Raft vote. The drain of another node may therefore have to wait.",
        "When the node's maintenance is over, run `kubectl uncordon NODE`.";
    DeviceNotExpanded, Degraded, "a device is smaller than its volume",
        "The volume was expanded, but the node to which it is attached has not been told yet.",
        "If you expanded the volume through its claim, wait: kubelet expands the device within two \
         minutes. Otherwise repeat `holdfast volume expand`.";
    TargetFailing, Degraded, "a BackupTarget fails its test",
        "Holdfast cannot write, read or list the files in the target, or cannot open the target's \
         repository.",
        "Correct the Secret, the address or the server, as the error says. To repeat the test, run \
         `kubectl annotate backuptarget TARGET --overwrite holdfast.dev/run-now=$(date +%s)`.";
    QuorumAtRisk, Degraded, "the quorum is at risk",
        "If one more voter goes down, Raft loses its quorum and failover stops working.",
        "Do not restart or upgrade any node until the missing voters are back.";
    TwoVoters, Degraded, "the cluster has exactly two voters",
        "A quorum of two voters needs both of them. Within seconds the leader makes one of them a \
         non-voter. The non-voter may then fail without breaking the quorum.",
        "Wait, or add a third node so that the quorum survives the failure of any one node.";
    MoveIncomplete, Degraded, "the move of a claim is not complete",
        "`holdfast claim move` is running, or was interrupted. An interrupted move does not continue \
         by itself.",
        "If the command is no longer running, continue the move with `holdfast claim move CLAIM`. You \
         can run it on any machine. To undo the move instead, add `--undo`.";
    ClaimStuck, Degraded, "a claim is not provisioned, expanded or modified",
        "One of the causes under \"Claims\" in docs/reference/errors.md.",
        "Run `holdfast why` with the name of the claim. The answer quotes Events, which users of the \
         namespace can forge. Verify what the Events say before you take a drastic step.";
    PodStuck, Degraded, "a pod cannot mount its volumes",
        "One of the causes under \"Pods\" in docs/reference/errors.md.",
        "Run `holdfast why` with the name of the pod. The answer quotes Events, which users of the \
         namespace can forge. Verify what the Events say before you take a drastic step.";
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
