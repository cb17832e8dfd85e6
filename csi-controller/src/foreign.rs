//! Maps the StorageClass parameters of other drivers to Holdfast's, for hints in error messages.

/// Other drivers' keys (lower case, without `-`, `_` or a prefix such as
/// `linstor.csi.linbit.com/`), and Holdfast's equivalent.
const KNOWN: &[(&[&str], &str)] = &[
    // Longhorn, LINSTOR, Mayastor, StorPool, Ceph
    (
        &[
            "numberofreplicas",
            "replicas",
            "replica",
            "replicacount",
            "numreplicas",
            "replication",
            "autoplace",
            "placementcount",
            "copies",
            "size",
        ],
        "repl",
    ),
    (&["fstype", "fs", "filesystem"], "csi.storage.k8s.io/fstype"),
    // Portworx's older key, and pool selectors
    (&["iopriority", "priority", "diskselector", "storagepool", "pool"], "priority_io"),
    (&["datalocality", "allowremotevolumeaccess", "local"], "placement"),
    (&["secure", "encryption", "encrypt"], "encrypted"),
    (&["iops", "maxiops", "provisionediops"], "iops_limit"),
    (&["throughput", "bandwidth", "maxbandwidth"], "bandwidth_limit"),
];

/// Holdfast's equivalent of another driver's `key`.
pub fn ours(key: &str) -> Option<&'static str> {
    let word = key.rsplit('/').next().unwrap_or(key);
    let word: String = word.chars().filter(|c| !matches!(c, '-' | '_')).collect();
    let word = word.to_ascii_lowercase();
    let found = KNOWN
        .iter()
        .find(|(theirs, ours)| theirs.contains(&word.as_str()) || ours.replace('_', "") == word);
    found.map(|(_, ours)| *ours)
}
