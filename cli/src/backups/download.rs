//! `holdfast backup download`, which a data mover runs for a claim with a BackupSource.

use super::choice::{ChoiceOptions, Chooser};
use super::repository::{RepositoryOptions, invalid, not_found, to_json, wait};
use super::restore::{progress, to_continue, warn_about_missing};
use crate::adopt::Record;
use crate::connection::target::TargetOptions;
use crate::terminal::output::Output;
use crate::volume;
use anyhow::{Context as _, Result};
use backup::{Backup, Error, Manifest, OnDamage, Repository};
use client::backup::ABSENCE_MARKER;
use std::fs;
use std::path::PathBuf;

#[derive(Clone, Debug, clap::Args)]
pub struct DownloadArguments {
    /// The id of the volume that awaits its restore. Without it, the backup is only printed, as JSON.
    #[arg(long)]
    volume: Option<String>,
    /// Only backups of this claim are considered, which keeps namespaces apart.
    #[arg(long)]
    claim: String,
    /// The id of the backup [default: the newest].
    #[arg(long)]
    backup: Option<String>,
    #[command(flatten)]
    choice: ChoiceOptions,
    /// The id of the cluster that restores.
    #[arg(long, value_name = "ID", default_value = "")]
    own_cluster: String,
    /// A target without a repository is an error, rather than one that has no backup.
    #[arg(long)]
    expect_repository: bool,
    /// Refuse the backup of a raw block volume, because a node is going to mount the data.
    #[arg(long)]
    filesystem_only: bool,
    /// If the claim has no backup, write that to this file and succeed.
    #[arg(long, value_name = "FILE", conflicts_with = "volume")]
    absence_file: Option<PathBuf>,
    #[command(flatten)]
    repository: RepositoryOptions,
}

impl DownloadArguments {
    fn open(&self) -> Result<Repository> {
        if self.expect_repository {
            return self.repository.open();
        }
        Ok(self.repository.open_unless_new()?.ok_or_else(|| Error::NoBackup(self.claim.clone()))?)
    }

    fn check_mode(&self, backup: &Backup) -> Result<(), Error> {
        if self.filesystem_only && is_raw(&backup.manifest) {
            let reason = "Filesystem does not suit the backup of a raw block volume; accepted: Block, \
                          or an administrator's BackupRestore with allowVolumeModeChange";
            return Err(invalid("volumeMode", reason.into()));
        }
        Ok(())
    }

    fn choose(&self, repository: &Repository, all: &[Backup]) -> Result<Backup> {
        let is_own = |backup: &Backup| backup.manifest.claim == self.claim;
        let text = self.backup.as_ref().unwrap_or(&self.claim);
        let chosen = match &self.backup {
            Some(id) => all.iter().find(|backup| backup.has_id(id)).cloned(),
            None if all.iter().any(is_own) => {
                let chooser =
                    Chooser { all, options: &self.choice, own_cluster: &self.own_cluster };
                Some(chooser.one(&self.claim)?)
            }
            None => {
                repository.check_listing()?;
                return Err(Error::NoBackup(self.claim.clone()).into());
            }
        };
        Ok(chosen.filter(is_own).ok_or_else(|| not_found(text))?)
    }
}

/// Whether the volume's user could write any byte of it. The recorded mode comes first, because a class
/// can name a filesystem for its raw block volumes too.
fn is_raw(manifest: &Manifest) -> bool {
    match Record::from_json(&manifest.persistent_volume).volume_spec.volume_mode {
        Some(mode) => mode != "Filesystem",
        None => manifest.filesystem.is_empty(),
    }
}

pub fn download(
    options: &TargetOptions,
    arguments: &DownloadArguments,
    output: Output,
) -> Result<()> {
    match (try_download(options, arguments, output), &arguments.absence_file) {
        (Err(error), Some(file)) if matches!(error.downcast_ref(), Some(Error::NoBackup(_))) => {
            fs::write(file, format!("{ABSENCE_MARKER}{error}")).context("--absence-file")
        }
        (result, _) => result,
    }
}

fn try_download(
    options: &TargetOptions,
    arguments: &DownloadArguments,
    output: Output,
) -> Result<()> {
    let repository = arguments.open()?;
    let all = repository.list()?;
    let chosen = arguments.choose(&repository, &all)?;
    let Some(volume_id) = &arguments.volume else {
        arguments.check_mode(&chosen)?;
        return output.line(&to_json(&chosen).to_string());
    };
    let client = wait(options.connect())?.client();
    let volume = wait(client.get_volume(volume_id))?;
    let backup = to_continue(&volume, &all, &chosen, arguments.backup.is_some())?;
    arguments.check_mode(backup)?;
    let progress = progress();
    let report = |done, all| progress.bytes(done, all, &arguments.claim);
    let restored = repository.restore(backup, &client, volume_id, OnDamage::Fail, &report)?;
    progress.conclude(|| {
        warn_about_missing(&arguments.claim, &restored.missing);
        volume::show(&restored.volume, output)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn backup_is_raw_unless_its_volume_was_mounted() {
        for (mode, filesystem, expected) in [
            (Some("Block"), "", true),
            (Some("Block"), "xfs", true),
            (None, "", true),
            (None, "ext4", false),
            (Some("Filesystem"), "", false),
        ] {
            let persistent_volume = json!({ "spec": { "volumeMode": mode } });
            let manifest = Manifest {
                persistent_volume,
                filesystem: filesystem.into(),
                ..Manifest::default()
            };
            assert_eq!(is_raw(&manifest), expected, "{mode:?} with {filesystem:?}");
        }
    }
}
