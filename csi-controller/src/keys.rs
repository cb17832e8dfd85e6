//! The parameters that a StorageClass may have. The parser accepts only these names, and
//! docs/reference/storage-class.md is generated from the table.

use csi_common::RequestError;

pub const REPL: &str = "repl";
pub const PRIORITY_IO: &str = "priority_io";
pub const PLACEMENT: &str = "placement";
pub const FS_TYPE: &str = "csi.storage.k8s.io/fstype";
pub const IOPS_LIMIT: &str = "iops_limit";
pub const BANDWIDTH_LIMIT: &str = "bandwidth_limit";
pub const IO_TIMEOUT: &str = "io_timeout_seconds";
pub const WRITE_THROUGH: &str = "write_through";
pub const SYNC_SECONDS: &str = "sync_seconds";
pub const ENCRYPTED: &str = "encrypted";
pub const GROUP: &str = "group";
pub const GROUP_EXCLUSIVE: &str = "group_exclusive";
pub const FAILOVER_DELAY_SECONDS: &str = "failover_delay_seconds";
pub const MIGRATABLE: &str = "migratable";

const SWITCH: &str = "true, false";

/// One parameter of a StorageClass.
#[cfg_attr(not(test), expect(dead_code, reason = "only the reference reads some fields"))]
pub struct Key {
    pub name: &'static str,
    /// The values, as an error message lists them.
    pub accepted: &'static str,
    /// Empty if the parameter has no default.
    pub default: &'static str,
    /// Whether a VolumeAttributesClass may have it too.
    pub mutable: bool,
    /// Paragraphs for the reference.
    pub meaning: &'static str,
}

pub const KEYS: &[Key] = &[
    Key {
        name: REPL,
        accepted: "1, 2, 3",
        default: "2",
        mutable: true,
        meaning: "The number of replicas. Each replica is on a different node, and in a different \
            zone where possible.",
    },
    Key {
        name: PRIORITY_IO,
        accepted: "high, medium, low, any",
        default: "any",
        mutable: true,
        meaning: "The class of the pools that Holdfast prefers for the replicas. To require certain \
            nodes instead, use `allowedTopologies`.",
    },
    Key {
        name: PLACEMENT,
        accepted: "anywhere, local",
        default: "anywhere",
        mutable: false,
        meaning: "Which nodes can use the volume.\n\n\
            With `anywhere`, every node can use the volume. The first replica goes to the pod's node \
            if that node has enough capacity.\n\n\
            With `local`, only nodes with a replica can use the volume. The first replica must fit on \
            the pod's node, or provisioning fails with RESOURCE_EXHAUSTED.",
    },
    Key {
        name: FS_TYPE,
        accepted: "ext4, xfs",
        default: "ext4",
        mutable: false,
        meaning: "The filesystem of a mounted volume. An empty value counts as not set. Holdfast \
            rejects a request whose volume capability names a different filesystem.",
    },
    Key {
        name: IOPS_LIMIT,
        accepted: "none, 100 to 1000000",
        default: "none",
        mutable: true,
        meaning: "The most requests per second. Reads, writes and discards count together. Flushes \
            do not count.",
    },
    Key {
        name: BANDWIDTH_LIMIT,
        accepted: "none, 1Mi to 64Gi bytes per second (a Kubernetes quantity, such as 100Mi)",
        default: "none",
        mutable: true,
        meaning: "The most bytes per second. Reads and writes count together.",
    },
    Key {
        name: IO_TIMEOUT,
        accepted: "default, 10 to 86400",
        default: "default",
        mutable: true,
        meaning: "How long I/O may wait for replicas or free space before the volume fails. The \
            value `default` stands for the chart value `timeoutSeconds.io`, which is 300 unless you \
            change it.",
    },
    Key {
        name: WRITE_THROUGH,
        accepted: SWITCH,
        default: "false",
        mutable: true,
        meaning: "Makes every write wait for all in-sync replicas, even if no flush follows. This \
            doubles the round trips of a database commit. Use it for programs that rely on direct I/O \
            and never flush. See docs/concepts/writes.md.",
    },
    Key {
        name: SYNC_SECONDS,
        accepted: "0 (never) to 60 seconds",
        default: "1",
        mutable: false,
        meaning: "Writes reach all replicas within this many seconds, even if the application does \
            not sync them. With `0`, unsynced writes wait until Linux writes them back by itself, \
            which takes half a minute or more. The volume stores the value as \
            `holdfast.dev/sync-seconds`. It cannot be changed later.",
    },
    Key {
        name: ENCRYPTED,
        accepted: SWITCH,
        default: "false",
        mutable: false,
        meaning: "Encrypts the volume, so that only the pod's node sees plaintext. The class must \
            also name a Secret. Encryption cannot be turned on or off later. See \
            docs/tasks/security/encrypt.md.",
    },
    Key {
        name: GROUP,
        accepted: "a name of up to 63 bytes",
        default: "",
        mutable: false,
        meaning: "Spreads the replicas of all volumes with this group name evenly over the nodes. A \
            group includes volumes from all namespaces.",
    },
    Key {
        name: GROUP_EXCLUSIVE,
        accepted: SWITCH,
        default: "false",
        mutable: false,
        meaning: "Never places a replica on a node that already has a replica of the same `group`. \
            If no other node is available, a new claim stays `Pending`, and an existing volume stays \
            degraded. This parameter has no effect without `group`.",
    },
    Key {
        name: FAILOVER_DELAY_SECONDS,
        accepted: "0 to 3600 seconds",
        default: "0",
        mutable: false,
        meaning: "How long the volume's pods wait for a node that is down, before Holdfast moves \
            them. See docs/reference/failover.md.",
    },
    Key {
        name: MIGRATABLE,
        accepted: SWITCH,
        default: "false",
        mutable: false,
        meaning: "Accepts raw block claims with `ReadWriteMany`, for the live migration of virtual \
            machines. Holdfast records this in the volume's attribute `holdfast.dev/migratable`. \
            Other claims are not affected. See docs/tasks/volumes/virtual-machines.md.",
    },
];

pub fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

impl Key {
    /// The error for an invalid `value`. `written` is the name in the class, which may be an alias.
    pub fn refuse(&self, written: &str, value: &str) -> RequestError {
        RequestError::invalid(format!("parameter {written}"), value, self.accepted)
    }
}

#[cfg(test)]
mod tests;
