//! Describes a shortage of space in the filesystems below a node's pool and Raft log.

use crate::condition::Condition;
use crate::observation::{Observation, size};
use client::api::{Filesystem, Node};

pub(crate) fn of_filesystems(seen: &Observation, node: &Node) -> Vec<(Condition, String)> {
    let Some(report) = seen.report(node.node) else { return Vec::new() };
    let describe = |found: Option<&Filesystem>, what: &str, lack: &str| {
        let found = found.filter(|found| found.low)?;
        let free = size(found.available_bytes);
        let total = size(found.total_bytes);
        let name = &node.name;
        let path = &found.path;
        let mut text = format!(
            "the filesystem below the {what} of {name} ({path}) has {free} free of {total}"
        );
        if found.unallocated_bytes > 0 {
            text += &format!("; {lack} {}", size(found.unallocated_bytes));
        }
        Some(if found.exhausted {
            (Condition::FilesystemFull, text)
        } else {
            (Condition::FilesystemNearlyFull, text)
        })
    };
    let pools = report
        .pools
        .iter()
        .filter_map(|pool| describe(pool.filesystem.as_ref(), "pool", "the file may still need"));
    let log = describe(report.log_filesystem.as_ref(), "Raft log", "the log's reserve lacks");
    pools.chain(log).collect()
}
