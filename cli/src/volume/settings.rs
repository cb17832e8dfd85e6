//! The settings of a volume that its table has no column for.

use crate::terminal::output::size;
use client::api::{Segment, Volume};

/// A line `NAME: VALUE` for each setting that differs from its default.
pub fn non_default(volume: &Volume) -> Vec<String> {
    let defaults = all(&Volume::default());
    let changed = all(volume).into_iter().filter(|setting| !defaults.contains(setting));
    changed.map(|(name, value)| format!("{name}: {value}")).collect()
}

fn all(volume: &Volume) -> Vec<(&'static str, String)> {
    let segment = |segment: &Segment| match (segment.node.as_str(), segment.zone.as_str()) {
        (node, "") => format!("node {node}"),
        ("", zone) => format!("zone {zone}"),
        (node, zone) => format!("node {node} in zone {zone}"),
    };
    vec![
        ("priority_io", volume.priority_io.clone()),
        ("placement", volume.placement.clone()),
        ("allowed", volume.allowed.iter().map(segment).collect::<Vec<_>>().join(", ")),
        ("group", volume.group.clone()),
        ("group_exclusive", volume.group_exclusive.to_string()),
        ("iops_limit", volume.iops_limit.to_string()),
        ("bandwidth_limit", format!("{}/s", size(volume.bandwidth_limit))),
        ("io_timeout_seconds", volume.io_timeout_seconds.to_string()),
        ("write_through", volume.write_through.to_string()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_settings_are_listed() {
        let allowed = vec![Segment { zone: "a".into(), ..Segment::default() }];
        let volume = Volume { allowed, write_through: true, ..Volume::default() };
        assert_eq!(non_default(&volume), ["allowed: zone a", "write_through: true"]);
    }
}
