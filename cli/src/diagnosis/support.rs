//! `holdfast support`: writes an archive from which a problem can be diagnosed offline. It also
//! works on a broken cluster, and records what it could not gather.

use crate::cluster::describe;
use crate::connection::kubectl::Kubectl;
use crate::connection::target::TargetOptions;
use crate::diagnosis::status;
use crate::gather::archive::{Archive, KUBERNETES, STATE};
use crate::gather::{Depth, Gathered, Origin, Source, objects};
use crate::terminal::output::{Output, rfc3339, size};
use crate::terminal::progress::{Progress, Unit};
use crate::volume;
use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;
use health::diagnose;
use health::kubernetes::Kubernetes;
use jiff::Timestamp;
use serde_json::json;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::ErrorCode;

/// The lines that are fetched of each container's log.
const LOG_LINES: u32 = 10_000;
/// The timeout for each log, and for the version of Kubernetes.
const KUBECTL_TIMEOUT: Duration = Duration::from_secs(20);

const README: &str = "\
Created by `holdfast support`. These commands read the archive without unpacking it:
  holdfast status --from FILE
  holdfast why NAME --from FILE

status.txt       Start here: the cluster's health and the reasons for it
missing.txt      What could not be gathered, and why
versions.txt     Versions of the CLI, each replicator and kernel, and Kubernetes
volumes.txt      All volumes and their replicas
events.txt       The events of all nodes, in chronological order (UTC)
nodes/NAME/      Each replicator's recent log, configuration and volume mounts
logs/            The log of each Holdfast container (Kubernetes only)
*.json           Cluster state, snapshots and Kubernetes objects, for scripts

The archive contains names and addresses. It contains no volume data, keys or Secrets, and no
commands or environment variables of pods.
";

#[derive(Clone, Debug, clap::Args)]
pub struct SupportArguments {
    /// File to create; it must not exist [default: holdfast-support-TIME.tar.gz].
    file: Option<PathBuf>,
}

/// Writes the archive atomically, readable only by its owner.
///
/// # Errors
/// If the options name no cluster, or the file cannot be written.
pub async fn support(
    options: &TargetOptions,
    arguments: SupportArguments,
    output: Output,
) -> Result<()> {
    let now = Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
    let file = std::path::absolute(
        arguments.file.unwrap_or_else(|| format!("holdfast-support-{now}.tar.gz").into()),
    )?;
    ensure!(!file.exists(), "{} already exists; choose another file name", file.display());
    let mut source = Source::new(options, Origin::default()).await?;

    let progress = Progress::begin("support", Unit::Steps, "no archive was written");
    progress.step(0, 3, "querying the nodes");
    let mut gathered = source.gather(Depth::Everything).await?;
    let mut archive = Archive::new();
    add_cluster(&mut archive, &gathered)?;
    let mut versions = versions(&gathered);
    let missing = &mut gathered.missing;
    if let Some(error) = &gathered.seen.leader_error {
        missing.push(format!("volumes: {error}"));
    }

    progress.step(1, 3, "reading objects and logs");
    let kubernetes = source.kubernetes(None, missing).await;
    let mut kubernetes = note(missing, "Kubernetes", kubernetes).unwrap_or_default();
    objects::keep_storage(&mut kubernetes);
    archive.json(KUBERNETES, &kubernetes)?;
    let diagnosis = diagnose(&gathered.seen, &kubernetes);
    archive.text("status.txt", &lines([status::screen(&gathered.seen, &diagnosis)]))?;
    if let Source::Kubectl(kubectl, ..) = &source {
        add_pod_logs(&mut archive, kubectl, &kubernetes, missing).await?;
        let version = kubectl.query(&["version"], KUBECTL_TIMEOUT).await;
        versions.extend(note(missing, "version", version));
    }

    progress.step(2, 3, "writing the archive");
    archive.text("versions.txt", &lines(versions))?;
    archive.text("missing.txt", &lines(missing.clone()))?;
    let bytes = archive.finish()?;
    progress
        .conclude(|| write(&file, &bytes))
        .with_context(|| format!("writing {}", file.display()))?;
    if output.json {
        return output.line(
            &json!({ "file": file.to_string_lossy(), "bytes": bytes.len(), "missing": missing })
                .to_string(),
        );
    }
    let lacks = describe_missing(missing);
    output.line(&format!("{lacks}{} ({})", file.display(), size(bytes.len() as u64)))
}

/// A line for each failure, and a single one for all denials, of which a role can have dozens.
fn describe_missing(missing: &[String]) -> String {
    let mut text = String::new();
    let mut denied = 0;
    for what in missing {
        if ErrorCode::find(what) == Some(ErrorCode::PermissionDenied) {
            denied += 1;
        } else {
            text += &format!("missing: {what}\n");
        }
    }
    if denied > 0 {
        text +=
            &format!("missing: items that your role may not read ({denied}, see missing.txt)\n");
    }
    text
}

fn note<T>(missing: &mut Vec<String>, what: &str, result: Result<T>) -> Option<T> {
    if let Err(error) = &result {
        missing.push(format!("{what}: {error:#}"));
    }
    result.ok()
}

fn lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| line + "\n").collect()
}

fn versions(gathered: &Gathered) -> Vec<String> {
    let mut versions = vec![format!("holdfast {}", env!("CARGO_PKG_VERSION"))];
    for (name, node) in &gathered.diagnostics {
        versions.push(format!("{name}: replicator {}, Linux {}", node.version, node.kernel));
    }
    versions
}

fn add_cluster(archive: &mut Archive, gathered: &Gathered) -> Result<()> {
    let seen = &gathered.seen;
    archive.text("README.txt", README)?;
    archive.json(STATE, seen)?;
    archive.json("snapshots.json", &gathered.snapshots)?;
    archive.text("volumes.txt", &volume::table(&seen.cluster.volumes).render())?;
    archive.text(
        "events.txt",
        &lines(seen.events.iter().map(|e| format!("{}  {}", rfc3339(e.unix_ms), describe(e)))),
    )?;
    for (name, node) in &gathered.diagnostics {
        archive.text(&format!("nodes/{name}/replicator.log"), &node.log)?;
        archive.text(&format!("nodes/{name}/configuration.txt"), &node.configuration)?;
        archive.text(&format!("nodes/{name}/mounts.txt"), &lines(node.mounts.clone()))?;
    }
    Ok(())
}

async fn add_pod_logs(
    archive: &mut Archive,
    kubectl: &Kubectl,
    kubernetes: &Kubernetes,
    missing: &mut Vec<String>,
) -> Result<()> {
    let containers = objects::containers(kubernetes.all());
    let mut logs = objects::logs(kubectl, containers, LOG_LINES, KUBECTL_TIMEOUT);
    while let Some((container, log)) = logs.next().await {
        let name = format!("logs/{}.log", container.path());
        if let Some(log) = note(missing, &name, log) {
            archive.text(&name, &log)?;
        }
    }
    Ok(())
}

fn write(file: &Path, bytes: &[u8]) -> Result<()> {
    let mut partial = tempfile::NamedTempFile::new_in(file.parent().context("not a file name")?)?;
    partial.write_all(bytes)?;
    partial.as_file().sync_all()?;
    partial.persist_noclobber(file)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::kubectl::failure;

    #[test]
    fn denials_share_a_line_and_hide_no_failure() {
        let mut missing = vec!["node n1: timed out".to_owned()];
        for pod in 0..40 {
            let refusal = failure(format!("pods {pod} is forbidden: User ann cannot get pods/log"));
            note::<()>(&mut missing, "a log", Err(refusal));
        }
        let text = describe_missing(&missing);
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!(text.contains("n1: timed out") && text.contains("(40,"), "{text}");
    }
}
