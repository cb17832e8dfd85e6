//! `holdfast install`: prints the manifests that install Holdfast on Kubernetes.

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use manifests::{Feature, NAMESPACE, Values};
use std::path::PathBuf;

#[derive(Clone, Debug, clap::Args)]
pub struct InstallArguments {
    /// Print the manifests, for `kubectl apply -f -`. The cluster is not changed.
    #[arg(long, required = true)]
    generate: bool,
    /// Namespace for Holdfast's pods.
    #[arg(long, default_value = NAMESPACE)]
    namespace: String,
    /// Container image of Holdfast.
    #[arg(long, value_name = "NAME:TAG")]
    image: Option<String>,
    /// Number of Raft voters that bootstrap the cluster: 1, 3 or 5.
    #[arg(long, value_name = "N")]
    initial_voters: Option<String>,
    /// TOML file that assigns a pool device or file to each node.
    #[arg(long, value_name = "FILE")]
    pools: Option<PathBuf>,
    /// Optional features that the cluster supports, comma-separated. Helm detects these
    /// automatically.
    #[arg(long, value_name = "FEATURE,…", value_delimiter = ',')]
    with: Vec<With>,
    /// Set a value of the Helm chart. May be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
}

/// Optional features of a Kubernetes cluster.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum With {
    /// The snapshot CRDs and controller. Adds csi-snapshotter and a VolumeSnapshotClass.
    Snapshots,
    /// Kubernetes 1.34 or newer. Adds VolumeAttributesClasses.
    AttributesClasses,
    /// The Prometheus Operator. Adds a PodMonitor, alerts and a Grafana dashboard.
    Monitoring,
}

impl From<With> for Feature {
    fn from(with: With) -> Self {
        match with {
            With::Snapshots => Self::Snapshots,
            With::AttributesClasses => Self::AttributesClasses,
            With::Monitoring => Self::Monitoring,
        }
    }
}

/// Returns all manifests as one YAML stream.
///
/// # Errors
/// If a value is invalid, or the pools file cannot be read.
pub fn install(arguments: &InstallArguments) -> Result<String> {
    let features: Vec<Feature> = arguments.with.iter().map(|&with| with.into()).collect();
    let mut values = Values::default().with(&features);
    let named = [("image", &arguments.image), ("initialVoters", &arguments.initial_voters)];
    for (name, value) in named {
        if let Some(value) = value {
            values.set(&format!("{name}={value}"))?;
        }
    }
    if let Some(path) = &arguments.pools {
        let table = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
        values.set(&format!("pools={table}"))?;
    }
    for assignment in &arguments.set {
        values.set(assignment)?;
    }
    Ok(manifests::install(&arguments.namespace, &values)?)
}
