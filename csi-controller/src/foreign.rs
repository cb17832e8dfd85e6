//! Parameters that users of other drivers write, and what they are called here.

/// Words of other drivers (lower case, without `-`, `_` and a prefix like `linstor.csi.linbit.com/`) and ours.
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
    // Portworx's older word, its profiles
    (&["iopriority", "priority", "diskselector", "storagepool", "pool"], "priority_io"),
    (&["datalocality", "allowremotevolumeaccess", "local"], "placement"),
    (&["secure", "encryption", "encrypt"], "encrypted"),
    (&["iops", "maxiops", "provisionediops"], "iops_limit"),
    (&["throughput", "bandwidth", "maxbandwidth"], "bandwidth_limit"),
];

/// Our name for what `key` means to another driver.
pub fn ours(key: &str) -> Option<&'static str> {
    let word = key.rsplit('/').next().unwrap_or(key);
    let word: String = word.chars().filter(|c| !matches!(c, '-' | '_')).collect();
    let word = word.to_ascii_lowercase();
    let found = KNOWN
        .iter()
        .find(|(theirs, ours)| theirs.contains(&word.as_str()) || ours.replace('_', "") == word);
    found.map(|(_, ours)| *ours)
}
