//! `holdfast backup probe`, which needs no cluster.

use super::repository::RepositoryOptions;
use crate::output::Output;
use anyhow::Result;
use backup::Probe;
use serde_json::json;

#[derive(Clone, Debug, clap::Args)]
pub struct ProbeArguments {
    #[command(flatten)]
    repository: RepositoryOptions,
}

pub fn probe(arguments: &ProbeArguments, output: Output) -> Result<()> {
    let target = arguments.repository.target()?;
    let probe = Probe::run(&target, &arguments.repository.key()?)?;
    if output.json {
        return output.line(&json!(probe).to_string());
    }
    output.line(&describe(probe))
}

fn describe(probe: Probe) -> String {
    let repository = if probe.has_repository {
        "The key opens its repository."
    } else {
        "It has no repository yet; the first backup creates one."
    };
    let protection = match (probe.append_only, probe.versioned) {
        (true, true) => "It is append-only for these credentials, and keeps old versions.",
        (true, false) => {
            "These credentials cannot delete backups, but may be able to overwrite them."
        }
        (false, true) => "These credentials can delete backups, which then stay as old versions.",
        (false, false) => "These credentials can delete backups permanently.",
    };
    format!("The target works. {repository}\n{protection}")
}
