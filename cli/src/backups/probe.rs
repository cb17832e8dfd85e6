//! `holdfast backup check --access`, which needs no cluster.

use super::repository::RepositoryOptions;
use crate::terminal::output::Output;
use anyhow::Result;
use backup::report::Probe;
use serde_json::json;

pub fn probe(repository: &RepositoryOptions, output: Output) -> Result<()> {
    let target = repository.target()?;
    let probe = backup::probe(&target, &repository.key()?)?;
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
