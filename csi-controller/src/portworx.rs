//! What the StorageClass parameters of Portworx mean in Holdfast.
//! docs/tasks/switch/from-portworx.md has the same table for users.

/// How a Portworx parameter is treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// Another name for this parameter of Holdfast.
    Alias(&'static str),
    /// It only tunes Portworx, so ignoring it costs no safety and no function.
    Hint,
    /// A feature that Holdfast lacks, with the alternative.
    Missing(&'static str),
}

/// A key that ends in `*` is a prefix.
const TABLE: &[(&[&str], Meaning)] = &[
    (&["io_priority"], Meaning::Alias("priority_io")),
    (&["fs", "fsType", "fstype"], Meaning::Alias("csi.storage.k8s.io/fstype")),
    (&["secure"], Meaning::Alias("encrypted")),
    (&["fg"], Meaning::Alias("group_exclusive")),
    (&["io_profile", "disable_io_profile_protection", "journal", "cow_ondemand"], Meaning::Hint),
    (&["block_size", "queue_depth", "async_io", "direct_io", "early_ack"], Meaning::Hint),
    (&["nodiscard", "auto_fstrim", "aggregation_level", "fastpath", "labels"], Meaning::Hint),
    // The claim's access mode decides whether a volume is shared.
    (&["shared", "sharedv4*"], Meaning::Hint),
    (
        &["export_options"],
        Meaning::Missing("remove it: only the pods that mount a shared volume can reach it"),
    ),
    (
        &["snap_interval", "snap_schedule", "snapshotschedule.stork.libopenstorage.org/*"],
        Meaning::Missing(
            "remove it, and create a SnapshotSchedule (docs/tasks/backups/snapshot-schedule.md)",
        ),
    ),
    (
        &["nodes", "zones", "racks", "regions", "placement_strategy"],
        Meaning::Missing("use allowedTopologies (holdfast.dev/node, holdfast.dev/zone) or group"),
    ),
    (&["sticky"], Meaning::Missing("use reclaimPolicy: Retain")),
    (&["ephemeral"], Meaning::Missing("use a generic ephemeral volume")),
    (&["mount_options"], Meaning::Missing("use the mountOptions of the StorageClass")),
    (&["io_throttle_*"], Meaning::Missing("use iops_limit and bandwidth_limit")),
    (
        &["secret_key"],
        Meaning::Missing("name a Secret, as in examples/storageclass-encrypted.yaml"),
    ),
    (
        &["backend", "proxy_*", "pure_*"],
        Meaning::Missing("use the CSI driver of that array or NFS server"),
    ),
];

/// The meaning of a parameter, or `None` if it is not specific to Portworx. A missing feature that
/// is switched off is only a hint.
pub fn meaning(key: &str, value: &str) -> Option<Meaning> {
    let matches = |known: &&str| {
        known.strip_suffix('*').map_or(key == *known, |prefix| key.starts_with(prefix))
    };
    let (_, meaning) = TABLE.iter().find(|(keys, _)| keys.iter().any(matches))?;
    let off = value.is_empty()
        || value.eq_ignore_ascii_case("false")
        || (key, value) == ("snap_interval", "0");
    Some(if off && matches!(meaning, Meaning::Missing(_)) { Meaning::Hint } else { *meaning })
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_key_is_documented() {
        let document = include_str!("../../docs/tasks/switch/from-portworx.md");
        for key in super::TABLE.iter().flat_map(|(keys, _)| *keys) {
            assert!(document.contains(&format!("`{key}`")), "{key}");
        }
    }
}
