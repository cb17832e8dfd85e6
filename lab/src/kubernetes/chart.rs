//! Holdfast's Helm chart, embedded in the program so that it runs without a source tree.

use anyhow::Result;
use std::fs;
use std::path::Path;

macro_rules! embed {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../../../deploy/kubernetes/chart/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = embed![
    "Chart.yaml",
    "files/alerts.yaml",
    "files/dashboard.json",
    "files/definitions.json",
    "templates/10-driver.yaml",
    "templates/20-rbac.yaml",
    "templates/25-ca.yaml",
    "templates/26-users.yaml",
    "templates/27-node-rbac.yaml",
    "templates/28-relay.yaml",
    "templates/30-node.yaml",
    "templates/40-controller.yaml",
    "templates/42-guard.yaml",
    "templates/45-web.yaml",
    "templates/46-webhooks.yaml",
    "templates/47-web-route.yaml",
    "templates/50-snapshots.yaml",
    "templates/60-attributes.yaml",
    "templates/65-virtual-machines.yaml",
    "templates/70-monitoring.yaml",
    "templates/80-backups.yaml",
    "templates/90-object-policies.yaml",
    "templates/91-pod-policies.yaml",
    "templates/92-installation-policies.yaml",
    "templates/95-network.yaml",
    "templates/96-openshift.yaml",
    "templates/NOTES.txt",
    "templates/_helpers.tpl",
    "values.schema.json",
    "values.yaml",
];

/// Writes the chart to the directory `chart`.
pub(super) fn write(chart: &Path) -> Result<()> {
    for folder in ["files", "templates"] {
        fs::create_dir_all(chart.join(folder))?;
    }
    Ok(FILES.iter().try_for_each(|(name, text)| fs::write(chart.join(name), text))?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_file_of_the_chart_is_embedded() {
        let chart = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/kubernetes/chart");
        let found = crate::exec::run("find", &[chart, "-type", "f", "-printf", "%P\n"]).unwrap();
        for file in found.lines() {
            assert!(FILES.iter().any(|(name, _)| *name == file), "{file}");
        }
    }
}
