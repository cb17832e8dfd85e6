//! A tenant's backups, in a directory of its own, through the `holdfast` command.
//!
//! After a failed command the target may not be used until it has been checked, so that at most one
//! backup of each volume has an unknown id.

use super::cluster::{Cluster, run};
use super::contents::{Contents, Mismatch};
use super::model::{Object, Objects};
use anyhow::{Context as _, Result, ensure};
use client::api::export_request::Source;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

/// A backup in the output of `holdfast backup`.
#[derive(Clone, Debug, Deserialize)]
struct Listed {
    id: String,
    volume: String,
}

/// The name in the model of a backup of `volume` whose id is not known.
fn unknown_id(volume: &str) -> String {
    format!("the interrupted backup of {volume}")
}

/// The backups that `prune --keep-last COUNT` may delete. `backups` are in the order in which they
/// were created, whatever dates a wrong clock has given them.
fn prunable(backups: Vec<Listed>, count: usize) -> Vec<String> {
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    let mut prunable = Vec::new();
    for backup in backups.into_iter().rev() {
        let newer = seen.entry(backup.volume).or_default();
        if *newer >= count {
            prunable.push(backup.id);
        }
        *newer += 1;
    }
    prunable
}

pub(super) struct Backups {
    cluster: Cluster,
    target: PathBuf,
    key_file: PathBuf,
    /// By id.
    model: Objects,
    /// The id of each backup that has existed, in the order in which they were created.
    history: Vec<String>,
    /// Whether a command may have written to the target since the last check.
    changed: bool,
}

impl Backups {
    pub(super) fn new(cluster: Cluster, tenant: char) -> Result<Self> {
        let target = cluster.lab.layout.dir.join(format!("backups-{tenant}"));
        let key_file = target.with_extension("key");
        fs::create_dir(&target)?;
        fs::write(&key_file, "the key of a soak test")?;
        let model = Objects::default();
        Ok(Self { cluster, target, key_file, model, history: Vec::new(), changed: false })
    }

    pub(super) fn model(&self) -> &Objects {
        &self.model
    }

    async fn holdfast(&self, arguments: &[&str]) -> Result<String> {
        let mut command = self.cluster.command(&["backup"]);
        command.args(arguments);
        command.env("HOLDFAST_BACKUP_TARGET", &self.target);
        command.env("HOLDFAST_BACKUP_KEY_FILE", &self.key_file);
        run(command).await
    }

    /// Runs a command that prints backups.
    async fn listing(&self, arguments: &[&str]) -> Result<Vec<Listed>> {
        let output = self.holdfast(arguments).await?;
        serde_json::from_str(&output).with_context(|| format!("backup {arguments:?}: {output}"))
    }

    /// Backs up `volumes`, each with the contents that its backup must have.
    pub(super) async fn create(&mut self, volumes: Vec<(String, Contents)>) -> Result<()> {
        self.changed = true;
        let mut arguments = vec!["create"];
        for (volume, contents) in &volumes {
            let object = Object { volume: volume.clone(), group: None, contents: contents.clone() };
            self.model.propose(&unknown_id(volume), object);
            arguments.push(volume);
        }
        let created = self.listing(&arguments).await?;
        for backup in &created {
            self.identify(backup)?;
            self.model.confirm(&backup.id);
        }
        Ok(())
    }

    /// Gives the backup of a volume whose id was unknown the id of `backup`.
    fn identify(&mut self, backup: &Listed) -> Result<()> {
        let name = unknown_id(&backup.volume);
        let object = self.model.get(&name).with_context(|| format!("{backup:?}"))?.clone();
        self.model.remove(&name);
        self.model.propose(&backup.id, object);
        self.history.push(backup.id.clone());
        Ok(())
    }

    /// Keeps the newest `count` backups of each volume.
    pub(super) async fn prune(&mut self, count: usize) -> Result<()> {
        let mut backups = Vec::new();
        for (id, object) in self.model.certain() {
            backups.push(Listed { id: id.clone(), volume: object.volume.clone() });
        }
        backups.sort_by_key(|backup| self.history.iter().position(|id| *id == backup.id));
        let arguments = ["prune", "--yes", "--keep-last", &count.to_string()];
        self.remove(&arguments, &prunable(backups, count)).await
    }

    pub(super) async fn delete(&mut self, ids: &[String]) -> Result<()> {
        let mut arguments = vec!["delete", "--yes"];
        arguments.extend(ids.iter().map(String::as_str));
        self.remove(&arguments, ids).await
    }

    /// Runs a command that prints what it deletes, and may delete only the `allowed` backups.
    async fn remove(&mut self, arguments: &[&str], allowed: &[String]) -> Result<()> {
        self.changed = true;
        for id in allowed {
            self.model.doubt(id);
        }
        let deleted = self.listing(arguments).await?;
        for id in allowed {
            self.model.confirm(id);
        }
        for backup in deleted {
            ensure!(allowed.contains(&backup.id), Mismatch(format!("{backup:?} was to be kept")));
            self.model.remove(&backup.id);
        }
        Ok(())
    }

    /// Restores a backup as the volume `name`, or continues to. Returns the volume's id.
    pub(super) async fn restore(&self, id: &str, name: &str) -> Result<String> {
        self.holdfast(&["restore", id, "--name", name]).await?;
        Ok(self.cluster.leader.get_volume_by_name(name).await?.volume_id)
    }

    /// Compares the target with the model by restoring every backup, unless it has not changed.
    pub(super) async fn check(&mut self) -> Result<()> {
        // The first backup creates the repository, unless it is interrupted early.
        let is_blank = self.history.is_empty() && !self.target.join("config").exists();
        if is_blank {
            return Ok(self.model.check_listing(&BTreeSet::new())?);
        }
        if !self.changed {
            return Ok(());
        }
        let mut listed = BTreeSet::new();
        for backup in self.listing(&["list"]).await? {
            if !self.history.contains(&backup.id) {
                self.identify(&backup)?;
            }
            listed.insert(backup.id);
        }
        self.model.check_listing(&listed)?;
        for id in &listed {
            let name = format!("check-{id}");
            // An earlier attempt may have left the volume behind.
            if let Ok(volume) = self.cluster.leader.get_volume_by_name(&name).await {
                self.cluster.leader.delete_volume(&volume.volume_id).await?;
            }
            let volume_id = self.restore(id, &name).await?;
            let image = self.cluster.export(Source::VolumeId(volume_id.clone())).await?;
            self.model.check_image(id, &image).context("a restored backup")?;
            self.cluster.leader.delete_volume(&volume_id).await?;
        }
        self.changed = false;
        Ok(())
    }

    /// Deletes all backups, and checks that no data stay in the target.
    pub(super) async fn clear(&mut self) -> Result<()> {
        if !self.target.join("config").exists() {
            return Ok(());
        }
        let ids = self.model.names();
        if ids.is_empty() {
            self.prune(1).await?;
        } else {
            self.delete(&ids).await?;
        }
        let data = self.target.join("data");
        if !data.exists() {
            return Ok(());
        }
        let left = crate::exec::run("find", &[&*data.to_string_lossy(), "-type", "f"])?;
        ensure!(left.is_empty(), Mismatch(format!("data of deleted backups have leaked: {left}")));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruning_may_delete_only_the_older_backups_of_each_volume() {
        let mut backups = Vec::new();
        for (id, volume) in [("a1", "a"), ("a2", "a"), ("b1", "b"), ("a3", "a")] {
            backups.push(Listed { id: id.into(), volume: volume.into() });
        }
        assert_eq!(prunable(backups.clone(), 1), ["a2", "a1"]);
        assert_eq!(prunable(backups, 2), ["a1"]);
    }
}
