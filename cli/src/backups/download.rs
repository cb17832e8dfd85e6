//! `holdfast backup download`, which a data mover runs for a claim with a BackupSource.

use super::choice::{ChoiceOptions, Chooser};
use super::repository::{RepositoryOptions, not_found, to_json, wait};
use super::restore::{progress, to_continue, warn_about_missing};
use crate::output::Output;
use crate::target::TargetOptions;
use crate::volume;
use anyhow::Result;
use backup::{Backup, Error, OnDamage, Repository};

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
    #[command(flatten)]
    repository: RepositoryOptions,
}

impl DownloadArguments {
    fn open(&self) -> Result<Repository> {
        if self.expect_repository {
            return self.repository.open();
        }
        let target = self.repository.target()?;
        if let Some(repository) = Repository::open(&target, &self.repository.key()?)? {
            return Ok(repository);
        }
        Repository::check_unused(&target)?;
        Err(Error::NoBackup(self.claim.clone()).into())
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

pub fn download(
    options: &TargetOptions,
    arguments: &DownloadArguments,
    output: Output,
) -> Result<()> {
    let repository = arguments.open()?;
    let all = repository.list()?;
    let chosen = arguments.choose(&repository, &all)?;
    let Some(volume_id) = &arguments.volume else {
        return output.line(&to_json(&chosen).to_string());
    };
    let client = wait(options.connect())?.client();
    let volume = wait(client.get_volume(volume_id))?;
    let backup = to_continue(&volume, &all, &chosen, arguments.backup.is_some())?;
    let progress = progress();
    let report = |done, all| progress.bytes(done, all, &arguments.claim);
    let restored = repository.restore(backup, &client, volume_id, OnDamage::Fail, &report)?;
    progress.conclude(|| {
        warn_about_missing(&arguments.claim, &restored.missing);
        volume::show(&restored.volume, output)
    })
}
