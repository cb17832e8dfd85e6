//! The table of causes, behind those that are conditions: `holdfast why` answers from it, and docs/troubleshooting.md is made of it.

use crate::cause::Cause;

/// Headings and their lines. The first line that fits a message explains it, so the more exact one stands first.
pub const SECTIONS: &[(&str, &[Cause])] = &[
    ("Claims", CLAIMS),
    ("Pods", PODS),
    ("Snapshots and copies", SNAPSHOTS),
    ("Nodes", NODES),
    ("Any call", CALLS),
];

/// The line that explains `message`.
pub fn recognise(message: &str) -> Option<Cause> {
    SECTIONS.iter().flat_map(|(_, lines)| *lines).find(|line| line.explains(message)).copied()
}

const CLAIMS: &[Cause] = &[
    NO_ROOM,
    TOO_FEW_NODES,
    NO_CLAIM,
    NO_CLASS,
    NO_CONSUMER,
    NO_PROVISIONER,
    Cause::new(
        "a mount option is refused",
        "`mountOptions` of the StorageClass has a typo, or an option that no node could mount",
        "make the StorageClass anew without it: [options](csi.md#mount-options)",
    )
    .signs(&["the kernel's log on this node says which one it refuses"])
    .foreign(&["mount_flags … is not accepted"]),
    Cause::new(
        "a parameter is refused",
        "the claim, its class or the command asks for something that Holdfast does not have",
        "make it anew with a value that the message accepts",
    )
    .signs(&["is not accepted", "is missing; accepted", "is not supported", "capacity range:"]),
    Cause::new(
        "a name is refused",
        "it is taken by something with other parameters",
        "choose another name, or the same parameters",
    )
    .signs(&["exists with", "was used before"]),
    Cause::new(
        "a restore or a clone is refused",
        "the new volume is smaller than its source",
        "ask for the size of the source or more",
    )
    .signs(&["bytes of the source"]),
    BUSY,
    Cause::new(
        "a volume was not made",
        "a node failed while it made its copy, or its pool has 1,024 copies already",
        "it is tried again; `holdfast events` names the node",
    )
    .signs(&["could not make its replica"]),
    Cause::new(
        "a claim keeps its old size",
        "a copy in sync has not grown, mostly because its node is lost",
        "wait until that node is back or its copy is replaced",
    )
    .signs(&["has not grown yet"]),
    Cause::new(
        "a claim keeps its old size while its pod runs",
        "the kernel does not grow this filesystem while it is mounted",
        "delete the pod: the filesystem grows when it is mounted next",
    )
    .signs(&["its filesystem cannot while it is in use"]),
    Cause::new(
        "a claim keeps its old size after its pod was made anew",
        "the kernel or `resize2fs` refused to grow it",
        "delete the pod: it is tried again when the volume is staged; if it stays, copy the data to a new volume",
    )
    .signs(&["FilesystemSmallerThanVolume"]),
    DELETING,
    Cause::new(
        "a PersistentVolume stays in `Terminating` after Holdfast was removed (see its `finalizers`)",
        "only the driver takes `external-provisioner…` off, and it is gone",
        "`holdfast uninstall --set image=…` does; next time use it before deleting anything",
    ),
];

const PODS: &[Cause] = &[
    HELD,
    FENCING,
    NO_DRIVER,
    Cause::new(
        "a volume does not leave its node",
        "a process, a copy of the mount or a bind mount holds it; the message says who",
        "nothing: after 40 s at most the volume is free, and who stayed gets I/O errors. For a device that was attached by \
         hand: unmount it, or `holdfast volume detach --force`",
    )
    .signs(&["is in use:", "is still in use", "UsersLeftBehind"]),
    Cause::new(
        "the new pod of a rollout goes to another node than its volume, and waits (see `kubectl get pod POD -o yaml`: no \
         annotation `holdfast.dev/goes-to`; logs of `csi-controller`: \"placement\"; `kubectl get mutatingwebhookconfiguration \
         holdfast-placement -o yaml` has a `caBundle`)",
        "the API server does not reach port 7430 of the `holdfast-controller` pods (a firewall, a network policy), or the old \
         pod's node is cordoned",
        "let it through, or uncordon: the pod is made anew every 10 s while it could run beside the old one; or delete the old pod",
    ),
    FOLLOWS_VOLUME,
    Cause::new(
        "the pod of a lost node is not moved",
        "more than a minority of nodes lost; no controller owns the pod; annotation `holdfast.dev/failover: \"disabled\"`; the \
         last failover of its volume was less than a minute ago",
        "as the event says",
    )
    .signs(&["FailoverHeld", "FailoverRefused"]),
    Cause::new(
        "I/O errors in a pod",
        "its device failed or is gone: the node was cut off longer than 10 s from its copies and the leader, fenced (R4), or \
         lost its daemons",
        "nothing: once an in-sync copy is within reach the failover controller deletes the pod, and its controller makes it \
         anew. Delete a pod without a controller, or with `holdfast.dev/failover: disabled`, yourself",
    )
    .signs(&["VolumeDead", "was superseded or failed", "takes no more writes after an error"]),
    Cause::new(
        "`df` shows less than the claim has, and programs cannot write",
        "volumes are thin, and the pool of a copy is (nearly) full: the filesystem promises no more than the volume can still \
         grow by",
        "room on that node: delete volumes or snapshots, or `holdfast replica move VOLUME --from N` a copy to another node. \
         Within seconds programs can write again, nothing has to be restarted",
    )
    .signs(&["PoolFull", "PoolNearlyFull"])
    .foreign(&["No space left on device"]),
    Cause::new(
        "a program hangs while it writes",
        "a raw volume, or a filesystem that was not mounted by the driver, needs room that a copy's pool does not have: its \
         writes wait for it, at most 300 s ([why](decisions/0025-full-pools.md))",
        "make room on that node in time: after that the volume fails, and what was never synced is lost. `holdfast volume \
         detach VOLUME --force` does that at once",
    )
    .signs(&["NoRoom"]),
    Cause::new(
        "a filesystem is not mounted",
        "ext4 was marked with errors, and `e2fsck -p` mends only what costs no data",
        "scale the application to 0; on one node `holdfast volume attach VOLUME`, `e2fsck DEVICE` (take a snapshot before), \
         `holdfast volume detach VOLUME`; what lost its name is in `lost+found`",
    )
    .signs(&["FilesystemDamaged", "has errors that cannot be mended"]),
    Cause::new(
        "a filesystem was repaired before it was mounted",
        "the filesystem had found an error, as after a pool that was full",
        "nothing, unless files are missing: see `lost+found`",
    )
    .signs(&["FilesystemRepaired"]),
    Cause::new(
        "blocks of a copy were repaired",
        "its disk could not read them, or gave other data than were written",
        "nothing, if it was once; else move the copies off that node and replace its disk",
    )
    .signs(&["BlocksRepaired"]),
    Cause::new(
        "a volume with data is not mounted",
        "it holds something other than the filesystem that is asked for, and is never formatted over",
        "ask for the filesystem that it has, or for `volumeMode: Block`",
    )
    .signs(&["it is not formatted", "it is never formatted over"]),
    Cause::new(
        "an encrypted volume is not mounted",
        "its Secret has no `passphrase`, or another one than the volume",
        "put the volume's passphrase into the Secret: as `passphrase`, or beside a new one as `previousPassphrase`",
    )
    .signs(&["stays locked"]),
    Cause::new(
        "a second pod does not start on the same node",
        "the access mode of the claim allows one pod",
        "delete the first pod, or use `ReadWriteOnce`",
    )
    .signs(&["SINGLE_NODE_SINGLE_WRITER allows one"]),
    Cause::new(
        "mounting or unmounting hangs",
        "the kernel waits for a device that no longer answers",
        "`holdfast why node/NODE`; reboot the node if it lasts while its replicator serves",
    )
    .signs(&["the device may be dead", "hang on dead devices"]),
    Cause::new(
        "a filesystem is not made, checked or grown",
        "csi-node lacks one of the filesystem's tools",
        "use Holdfast's image, or install the program that the message names",
    )
    .signs(&["is it installed?"]),
    Cause::new(
        "a failover took long (see `holdfast failovers`)",
        "the column where the seconds are: the copies (SEALED), the controller (POD DELETED), scheduling and kubelet \
         (ATTACHED); after FIRST WRITE it is the application's own recovery",
        "[failover.md](failover.md), \"What it needs\"",
    ),
];

const SNAPSHOTS: &[Cause] = &[
    Cause::new(
        "a snapshot lacks the last writes",
        "the filesystem was not written out in time: the snapshot is as after a power cut",
        "take another one if writes that were never synced matter",
    )
    .signs(&["SnapshotUnsynced"]),
    Cause::new(
        "a snapshot is not taken or restored",
        "no node that has the data is up",
        "bring back a node that `holdfast status` names",
    )
    .signs(&["no node with an in-sync copy can take it", "no node with snapshot"]),
    Cause::new(
        "a snapshot or its volume is not deleted",
        "the snapshot is still being taken, or a volume is being filled from it",
        "wait until that is done, and ask again",
    )
    .signs(&["is being taken", "is being filled from snapshot"]),
    Cause::new(
        "a copy is not moved or given up",
        "it is not in sync, or data would be lost without it",
        "wait until `holdfast volume get VOLUME` shows all copies in sync",
    )
    .signs(&[
        "is not eligible",
        "no in-sync replica left",
        "the last within reach that has snapshot",
        "but does not have snapshot",
        "it is smaller than the volume",
        "as many replicas are in sync as are wanted",
    ]),
    Cause::new(
        "event `replica_failed`",
        "a pool was put back from a copy (a backup, a snapshot of a disk): what was written since is not in it (R11)",
        "nothing: the copies are made again from the others; a volume whose every copy is such an image stays failed",
    )
    .signs(&["an older image"]),
];

const NODES: &[Cause] = &[
    Cause::new(
        "`holdfast-node` pods stay in `Init:0/1`",
        "fewer nodes than `founders`",
        "wait for the nodes, or install with `--founders 1` if there will never be three",
    )
    .signs(&["waiting for the founders"]),
    Cause::new(
        "`join` finds no pool",
        "the node has no pool in ConfigMap `holdfast-pools`",
        "add an entry, apply, delete the pod",
    )
    .signs(&["the table of pools has neither"]),
    Cause::new(
        "`join` makes no pool",
        "the pool's device is not blank",
        "another device, or, if it may be erased, `wipefs --all DEVICE && dd if=/dev/zero of=DEVICE bs=1M count=1 conv=fsync`",
    )
    .signs(&["formatting destroys it"]),
    Cause::new(
        "`join` refuses an empty node",
        "the node was installed anew under its old name",
        "`holdfast node remove N`; its pod then joins under a new number",
    )
    .signs(&["its data directory is gone"]),
    Cause::new(
        "`join` refuses a node that returns",
        "the cluster removed the node, and it came back with its old data",
        "wipe its directory and pool; its pod then joins under a new number",
    )
    .signs(&["is retired"]),
    Cause::new(
        "`join` refuses a node's data",
        "ConfigMap `holdfast-registry` was deleted and made anew by other nodes",
        "restore the ConfigMap from one of the nodes' `identity.json`, or wipe this node's directory and pool",
    )
    .signs(&["data belong to cluster", "of this node belongs to", "data say that it is number"]),
    Cause::new(
        "a replicator ends soon after its start",
        "the daemon opened another pool before it had heard that there are replicas of this node in the first one (R11); \
         nothing was made in it",
        "put the disk back; or remove the node and let it join anew with an empty directory",
    )
    .signs(&["replicas are in pool"]),
    Cause::new(
        "a replicator does not start: its device is blank, or another pool",
        "disks were swapped, or one is dead (R11)",
        "put the disk back; or remove the node and let it join anew with an empty directory",
    )
    .signs(&["expected pool"]),
    Cause::new(
        "`holdfast node remove` is refused",
        "the node has copies; those of a lost one stay while no other node can take them",
        "`holdfast node drain NODE`; if no node can take a copy, order one less (`holdfast volume modify VOLUME --repl`), \
         remove the node, let it join anew, and order the copy again",
    )
    .signs(&["still has … replicas"]),
    Cause::new(
        "no pod with a volume starts or ends on a node whose `zone` was changed",
        "kubelet does not change a label that a driver once gave",
        "`kubectl label node NODE holdfast.dev/zone-`",
    )
    .foreign(&["detected topology value collision"]),
    TAINTED,
    Cause::new(
        "a replicator ended and began anew: event `daemon_ended`",
        "a thread stood still for 10 s, or for 60 s behind the disk of the data directory (`thread_stalled` came before)",
        "nothing, if it was once; again and again behind a disk: replace the disk, or the node",
    )
    .signs(&["thread stood still"]),
    Cause::new(
        "a node that was added takes no copies",
        "its replicator has never reached the leader",
        "start it with this cluster's id and peers",
    )
    .signs(&["never registered", "this is cluster"]),
];

const CALLS: &[Cause] = &[
    Cause::new(
        "nothing is made, attached or changed",
        "no majority of the voters hear each other",
        "bring back the nodes that `holdfast status` names",
    )
    .signs(&[
        "has no metadata leader",
        "hears no majority",
        "no answer of the metadata leader",
        "cannot be declared lost",
    ]),
    Cause::new(
        "a call is not allowed",
        "the caller's certificate has not this right",
        "use an administrator's credentials, or the node's own socket: [security.md](security.md)",
    )
    .signs(&["may not call"]),
    NOT_FOUND,
    Cause::new(
        "a call is aborted",
        "another operation on the same volume came first",
        "ask again; Kubernetes does that by itself",
    )
    .signs(&["is in flight", "the command was for", "the command needs it"]),
    UNKNOWN,
];

// Lines that are also found from the state of things, without a message.

pub const NO_ROOM: Cause = Cause::new(
    "a claim stays `Pending`, or a volume does not grow or move",
    "too few pools have room; volumes are thin, and a pool promises up to ten times what it has",
    "free room there or add a node; or ask for a smaller volume, or fewer copies (`repl`)",
)
.signs(&[
    "the largest volume that fits",
    "the first copy is pinned to",
    "has room for … more bytes",
    "has room for the data of",
])
.foreign(&["did not have enough free storage"]);
pub const TOO_FEW_NODES: Cause = Cause::new(
    "a claim stays `Pending`, or a copy does not move",
    "each copy needs a node of its own that is up and has a pool of the wanted class",
    "bring back or add a node; or ask for fewer copies (`repl`), or another `priority_io`",
)
.signs(&["copies are wanted, but only", "cannot hold the replica"]);
pub const NO_CLAIM: Cause = Cause::new(
    "a pod stays `Pending`",
    "it names a claim that does not exist",
    "make the claim in the pod's namespace, or correct `claimName`",
)
.foreign(&["persistentvolumeclaim … not found"]);
pub const NO_CLASS: Cause = Cause::new(
    "a claim stays `Pending`",
    "its StorageClass does not exist",
    "make the claim anew with a class that `kubectl get storageclasses` lists",
)
.foreign(&["storageclass.storage.k8s.io … not found"]);
pub const NO_CONSUMER: Cause = Cause::new(
    "a claim stays `Pending`, and no pod uses it",
    "its StorageClass makes the volume only when a pod that uses it has a node",
    "start a pod that uses the claim",
);
pub const NO_PROVISIONER: Cause = Cause::new(
    "a claim stays `Pending` without a warning",
    "no controller has answered it yet",
    "if it lasts, see whether the `holdfast-controller` pods run",
);
pub const BUSY: Cause = Cause::new(
    "a volume is not usable yet",
    "its copies are being made, or filled from a snapshot or a volume",
    "wait; `holdfast status` shows the progress, and any node that holds it up",
)
.signs(&["is still being created", "filled from its source", "without a device: for a snapshot"]);
pub const DELETING: Cause = Cause::new(
    "a volume does not go away",
    "it is being deleted, and a node has not given up its copy yet",
    "wait; `holdfast status` names nodes that do not answer",
)
.signs(&["being deleted"]);
pub const HELD: Cause = Cause::new(
    "a pod stays in `ContainerCreating`",
    "a volume is used by one node at a time, and another live node has it",
    "delete the pod that uses it there (again, if its successor was quicker), or run both pods on that node",
)
.signs(&["is attached to node … which is alive"]);
pub const FENCING: Cause = Cause::new(
    "a pod waits after its node was lost",
    "the volume is being taken from the lost node, which needs a copy in sync to seal (R7)",
    "wait some seconds; if it lasts, bring back a node with a copy in sync",
)
.signs(&["and not yet fenced", "and not yet sealed", "found no in-sync replica in time"]);
pub const FOLLOWS_VOLUME: Cause = Cause::new(
    "the new pod of a rollout stays `Pending`; its annotation `holdfast.dev/goes-to` names a node",
    "its volume is in use there, and the node has no room for a second pod",
    "make room, or `strategy: {type: Recreate}`; once the old pod is gone the new one is made anew and may go anywhere",
);
pub const TAINTED: Cause = Cause::new(
    "a node keeps the taint `holdfast.dev/fenced` after it returned",
    "stale mounts are still in use there, or its replicator is not up",
    "it goes 10 s after the last one; a process that hangs on the dead mount has to end",
);
pub const UNKNOWN: Cause = Cause::new(
    "anything else",
    "Holdfast does not know this message",
    "read it; if it is about Holdfast, report it with the archive of `holdfast support`",
);
pub const NO_DRIVER: Cause = Cause::new(
    "no pod with a volume starts on a node",
    "Holdfast's own pod does not run there, or has not registered with kubelet yet",
    "see whether DaemonSet `holdfast-node` has a ready pod on NODE, and tolerates its taints",
)
.foreign(&["not found in the list of registered CSI drivers"]);
pub const NOT_FOUND: Cause = Cause::new(
    "something is not found",
    "it was deleted, or belongs to another cluster",
    "compare with `holdfast cluster status` and `holdfast snapshot list`",
)
.signs(&[
    "there is no volume",
    "there is no snapshot",
    "there is no replica",
    "there is no node",
    "names no volume",
    "names no snapshot",
]);
