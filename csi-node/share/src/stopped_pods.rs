//! Recognises pods that have stopped, but that kubelet cannot remove while there is no server. It
//! examines their `subPath` mounts itself, before it calls the plugin.

use std::fs;
use std::path::{Path, PathBuf};

/// Kubelet's directories in `pods/UID`.
const VOLUMES: &str = "volumes";
const SUB_PATHS: &str = "volume-subpaths";

/// Whether one of the mount `points` is a `subPath`, and no pod that has any of them has a process.
/// A pod that is starting has its sandbox before its `subPath` mounts. Blocks.
pub fn block_kubelet(points: &[PathBuf]) -> bool {
    let Ok(processes) = fs::read_dir("/proc") else { return false };
    let groups = processes
        .flatten()
        .filter_map(|process| fs::read_to_string(process.path().join("cgroup")).ok());
    are_left_by_stopped_pods(points, groups)
}

fn are_left_by_stopped_pods(points: &[PathBuf], groups: impl Iterator<Item = String>) -> bool {
    let mut pods: Vec<&str> = points.iter().filter_map(|point| pod(point, SUB_PATHS)).collect();
    if pods.is_empty() {
        return false;
    }
    pods.extend(points.iter().filter_map(|point| pod(point, VOLUMES)));
    for group in groups {
        // systemd replaces "-" with "_" in a pod's UID.
        let group = group.replace('_', "-");
        if pods.iter().any(|uid| group.contains(uid)) {
            return false;
        }
    }
    true
}

/// The UID in a `point` below `pods/UID/directory`.
fn pod<'a>(point: &'a Path, directory: &str) -> Option<&'a str> {
    let names: Vec<&str> = point.to_str()?.split('/').collect();
    let found = names.windows(3).find(|names| names[0] == "pods" && names[2] == directory)?;
    Some(found[1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sub_path_without_any_running_pod_blocks_kubelet() {
        let staged = "/k/plugins/kubernetes.io/csi/holdfast/1/globalmount";
        let published = "/k/pods/aa-1/volumes/kubernetes.io~csi/pv/mount";
        let sub_path = "/k/pods/aa-1/volume-subpaths/pv/app/0";
        let neighbour = "/k/pods/bb-2/volumes/kubernetes.io~csi/pv/mount";
        for (points, group, expected) in [
            ([staged, published, sub_path], "0::/kubepods/podbb-2/c", true),
            ([staged, published, sub_path], "0::/kubepods/podaa-1/c", false),
            ([staged, published, sub_path], "0::/../kubepods-podaa_1.slice/c.scope", false),
            ([published, sub_path, neighbour], "0::/kubepods/podbb-2/c", false),
            ([staged, published, neighbour], "0::/", false),
        ] {
            let groups = [group.to_owned()].into_iter();
            let blocks = are_left_by_stopped_pods(&points.map(PathBuf::from), groups);
            assert_eq!(blocks, expected, "{points:?} with {group}");
        }
    }
}
