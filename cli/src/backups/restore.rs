//! `holdfast backup restore` and `download`.

use super::repository::{
    RepositoryOptions, check_version, invalid, is_called, not_found, show, wait,
};
use crate::output::{Output, rfc3339};
use crate::progress::{Progress, Unit};
use crate::target::TargetOptions;
use crate::{adopt, tunnel, volume};
use anyhow::{Result, bail, ensure};
use backup::{Backup, Manifest, Repository, newest};
use client::Client;
use client::api::create_volume_request::Source;
use client::api::{
    CreateVolumeRequest, ModifyVolumeRequest, Node, RecordBindingRequest, Volume, VolumeState,
};
use serde_json::{Value, json};

#[derive(Clone, Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("what").required(true))]
pub struct RestoreArguments {
    /// The id of a backup, or a volume or claim (NAMESPACE/NAME) for its newest backup.
    #[arg(group = "what")]
    backup: Option<String>,
    /// Restore all claims of this namespace.
    #[arg(long, short, group = "what")]
    namespace: Option<String>,
    /// Restore every claim and volume that has a backup.
    #[arg(long, group = "what")]
    all: bool,
    #[command(flatten)]
    repository: RepositoryOptions,
    /// Ignore the backups after this time, such as 2026-12-24T18:00:00Z.
    #[arg(long, value_name = "TIME")]
    before: Option<jiff::Timestamp>,
    /// Give the new volume this name, and no claim unless --claim is given.
    #[arg(long, conflicts_with_all = ["namespace", "all"])]
    name: Option<String>,
    /// Restore into this new claim.
    #[arg(long, value_name = "NAMESPACE/NAME", conflicts_with_all = ["namespace", "all"], value_parser = adopt::parse_claim)]
    claim: Option<String>,
    /// Number of replicas, 1 to 3 [default: as in the backup].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=3))]
    repl: Option<u32>,
    /// List the selected backups, without contacting the cluster.
    #[arg(long)]
    dry_run: bool,
}

impl RestoreArguments {
    fn select(&self, all: &[Backup]) -> Result<Vec<Backup>> {
        let limit = self.before.map_or(u64::MAX, |it| it.as_millisecond().max(0) as u64);
        let all = Vec::from_iter(all.iter().filter(|it| it.manifest.unix_ms <= limit).cloned());
        let not_found = |text: &str| match self.before {
            Some(time) => invalid(
                "--before",
                format!("{text:?} has no backup up to {time}; see `holdfast backup list`"),
            ),
            None => not_found(text),
        };
        if let Some(text) = &self.backup {
            let chosen =
                all.iter().rfind(|it| is_called(it, text)).ok_or_else(|| not_found(text))?;
            warn_about_group(&chosen.manifest, &all);
            return Ok(vec![chosen.clone()]);
        }
        let prefix = self.namespace.as_ref().map(|it| format!("{it}/")).unwrap_or_default();
        let mut chosen = Vec::from_iter(
            newest(&all).into_values().filter(|it| it.manifest.claim.starts_with(&prefix)).cloned(),
        );
        // A volume that has had several claims returns with its last.
        chosen.sort_by_key(|it| {
            (it.manifest.volume.clone(), core::cmp::Reverse(it.manifest.unix_ms))
        });
        chosen.dedup_by(|older, newer| older.manifest.volume == newer.manifest.volume);
        chosen.iter().for_each(|it| warn_about_moment(&it.manifest, &chosen, &all));
        ensure!(!chosen.is_empty(), not_found(&format!("{prefix}*")));
        Ok(chosen)
    }

    /// Describes the volume to create.
    fn adjust(&self, mut manifest: Manifest) -> Manifest {
        if let Some(name) =
            self.name.clone().or_else(|| Some(self.claim.as_ref()?.replace('/', ".")))
        {
            (manifest.volume, manifest.claim) = (name, self.claim.clone().unwrap_or_default());
            manifest.persistent_volume.get_mut("name").map(Value::take);
            manifest.labels.clear();
            // The original may still be in its group.
            (manifest.parameters.group, manifest.parameters.group_exclusive) = Default::default();
        }
        manifest.parameters.repl = self.repl.unwrap_or(manifest.parameters.repl);
        manifest
    }
}

fn warn_about_group(manifest: &Manifest, all: &[Backup]) {
    let is_present = |name: &str| {
        all.iter().any(|it| it.manifest.name() == name && it.manifest.unix_ms == manifest.unix_ms)
    };
    if let Some(other) = manifest.taken_with.iter().find(|name| !is_present(name)) {
        eprintln!(
            "{} was taken together with {other}, which has no backup of that moment; --before selects an earlier one.",
            manifest.name()
        );
    }
}

fn warn_about_moment(manifest: &Manifest, chosen: &[Backup], all: &[Backup]) {
    let (name, time) = (manifest.name(), rfc3339(manifest.unix_ms));
    let is_later = |it: &&Backup| it.manifest.unix_ms > manifest.unix_ms;
    if all.iter().filter(is_later).any(|it| it.manifest.name() == name) {
        eprintln!("{name} returns from {time}, because the rest of its group has no later backup.");
    }
    if let Some(other) = chosen
        .iter()
        .filter(is_later)
        .find(|it| manifest.taken_with.iter().any(|name| name == it.manifest.name()))
    {
        eprintln!(
            "{name} returns from an earlier moment than {}; --before {time} restores them together.",
            other.manifest.name()
        );
    }
}

/// Restores what can be restored, and then fails if anything could not.
pub fn restore(
    options: &TargetOptions,
    arguments: &RestoreArguments,
    output: Output,
) -> Result<()> {
    let repository = arguments.repository.open()?;
    let all = repository.list()?;
    let chosen = arguments.select(&all)?;
    if arguments.dry_run {
        return show(&chosen, output);
    }
    let (client, _tunnel) = wait(tunnel::connect(options))?;
    check_version(&client)?;
    let restore = Restore { options, arguments, repository, all, client, progress: progress() };
    let mut restored = Vec::new();
    for backup in &chosen {
        match restore.one(backup) {
            Err(error) if chosen.len() > 1 => {
                restore.progress.above(|| eprintln!("{}: {error:#}", backup.manifest.name()))
            }
            volume => restored.push(volume?),
        }
    }
    drop(restore);
    output
        .show(&restored.iter().map(volume::volume_json).collect(), || volume::table(&restored))?;
    ensure!(
        restored.len() == chosen.len(),
        "only {} of {} volumes were restored",
        restored.len(),
        chosen.len()
    );
    Ok(())
}

fn progress() -> Progress {
    Progress::begin("restore", Unit::Bytes, "the same command continues it")
}

struct Restore<'a> {
    options: &'a TargetOptions,
    arguments: &'a RestoreArguments,
    repository: Repository,
    all: Vec<Backup>,
    client: Client,
    progress: Progress,
}

impl Restore<'_> {
    fn one(&self, chosen: &Backup) -> Result<Volume> {
        let (client, wanted) = (&self.client, self.arguments.adjust(chosen.manifest.clone()));
        let cluster = wait(client.get_cluster())?;
        let is_taken = |it: &Volume| {
            it.name == wanted.volume || (!it.claim.is_empty() && it.claim == wanted.claim)
        };
        let is_exact = self.arguments.before.is_some()
            || self.arguments.backup.iter().any(|it| chosen.has_id(it));
        // A user who names a volume expects its data to be replaced, unless only its claim is missing.
        let is_repeated = self.arguments.backup.is_none() || self.lacks_claim(&wanted)?;
        let is_restored = |it: &Volume| {
            let from = |backup: &Backup| {
                backup.has_id(&it.restored_from) && backup.manifest.name() == chosen.manifest.name()
            };
            it.claim == wanted.claim && (from(chosen) || (!is_exact && self.all.iter().any(from)))
        };
        let volume = match cluster
            .volumes
            .into_iter()
            .find(|it| it.state() != VolumeState::Deleting && is_taken(it))
        {
            None => self.create(&wanted, &cluster.nodes)?,
            // Nothing of a backup is in it, but parts of an image may be.
            Some(found) if found.importing && found.restored_from.is_empty() => {
                ensure!(
                    found.engine_instance.is_empty(),
                    "{} is being written by another import or restore",
                    wanted.name()
                );
                wait(client.delete_volume(&found.volume_id))?;
                self.create(&wanted, &cluster.nodes)?
            }
            Some(found) if found.importing => found,
            Some(found) if is_repeated && is_restored(&found) => {
                self.progress.above(|| {
                    eprintln!("{} was restored earlier, and is left as it is.", wanted.name())
                });
                return self.adopt(found, &wanted);
            }
            Some(_) => bail!(
                "{} exists, and a restore never overwrites a volume; delete it, or restore it alone with another --name or --claim",
                wanted.name()
            ),
        };
        let backup = to_continue(&volume, &self.all, chosen, is_exact)?;
        let (name, id, time) = (wanted.name(), backup.id(), rfc3339(backup.manifest.unix_ms));
        let verb = if volume.restored_from.is_empty() { "restoring" } else { "continuing with" };
        let advice = if chosen.has_id(&id) {
            ""
        } else {
            "; for the newest, delete the volume and start again"
        };
        self.progress.above(|| eprintln!("{name}: {verb} backup {id} of {time}{advice}"));
        if let lost @ 1.. = backup.manifest.lost_offsets.len() {
            let warning =
                format!("{lost} blocks of 4 KiB were lost before this backup, and stay unreadable");
            self.progress.above(|| eprintln!("{name}: {warning}; see `holdfast why {name}`"));
        }
        let progress = |done, all| self.progress.bytes(done, all, wanted.name());
        self.adopt(self.repository.restore(backup, client, &volume.volume_id, &progress)?, &wanted)
    }

    fn create(&self, wanted: &Manifest, nodes: &[Node]) -> Result<Volume> {
        let (client, mut parameters) = (&self.client, wanted.parameters.clone());
        if !parameters.allowed.is_empty()
            && !nodes.iter().any(|node| parameters.allowed.iter().any(|it| it.contains(node)))
        {
            self.progress.above(|| {
                eprintln!(
                    "{}: this cluster has none of its nodes or zones, so it may use any.",
                    wanted.name()
                )
            });
            parameters.allowed.clear();
        }
        let volume = wait(
            client.create_volume(CreateVolumeRequest {
                name: wanted.volume.clone(),
                claim: wanted.claim.clone(),
                size_bytes: wanted.size_bytes,
                requested_bytes: wanted.requested_bytes,
                fs_type: wanted.filesystem.clone(),
                encrypted: wanted.wrapped_key.is_some(),
                source: Some(Source::SourceBackupBytes(wanted.data_bytes)),
                preferred_nodes: nodes
                    .iter()
                    .filter(|_| parameters.placement == "local")
                    .map(|it| it.node)
                    .collect(),
                repl: parameters.repl,
                priority_io: parameters.priority_io,
                placement: parameters.placement,
                allowed: parameters.allowed,
                group: parameters.group,
                group_exclusive: parameters.group_exclusive,
            }),
        )?;
        wait(client.modify_volume(ModifyVolumeRequest {
            volume_id: volume.volume_id.clone(),
            iops_limit: Some(parameters.iops_limit),
            bandwidth_limit: Some(parameters.bandwidth_limit),
            io_timeout_seconds: Some(parameters.io_timeout_seconds),
            write_through: Some(parameters.write_through),
            ..ModifyVolumeRequest::default()
        }))?;
        if !wanted.claim.is_empty() && wanted.persistent_volume.is_object() {
            let (volume_id, claim, binding) = (
                volume.volume_id.clone(),
                wanted.claim.clone(),
                wanted.persistent_volume.to_string(),
            );
            wait(client.record_binding(RecordBindingRequest {
                volume_id,
                claim,
                binding,
                snapshot_id: String::new(),
            }))?;
        }
        Ok(volume)
    }

    fn lacks_claim(&self, wanted: &Manifest) -> Result<bool> {
        let Some((kubectl, (namespace, name))) =
            self.options.kubernetes()?.zip(wanted.claim.split_once('/'))
        else {
            return Ok(false);
        };
        Ok(kubectl.find(&["persistentvolumeclaim", "-n", namespace, "--", name])?.is_none())
    }

    fn adopt(&self, volume: Volume, wanted: &Manifest) -> Result<Volume> {
        if let Some(kubectl) = self.options.kubernetes()?.filter(|_| !volume.claim.is_empty()) {
            wait(adopt::adopt_restored(
                self.options,
                &kubectl,
                &volume.volume_id,
                json!(wanted.labels),
            ))?;
        }
        Ok(volume)
    }
}

/// The backup with which the restore of `volume` began, or else `chosen`. A newer backup of the same
/// name does not replace it, unless that was requested exactly.
fn to_continue<'a>(
    volume: &Volume,
    all: &'a [Backup],
    chosen: &'a Backup,
    is_exact: bool,
) -> Result<&'a Backup> {
    let begun = &volume.restored_from;
    if begun.is_empty() || chosen.has_id(begun) {
        return Ok(chosen);
    }
    let found = all
        .iter()
        .find(|it| it.has_id(begun) && it.manifest.name() == chosen.manifest.name() && !is_exact);
    let reason = format!(
        "the restore of {} began with {begun}, which is gone or not the requested one; delete the volume or claim, and start again",
        volume.name
    );
    Ok(found.ok_or_else(|| invalid("backup", reason))?)
}

#[derive(Clone, Debug, clap::Args)]
pub struct DownloadArguments {
    /// The id of the volume that awaits its restore.
    #[arg(long)]
    volume: String,
    /// Only backups of this claim are considered, which keeps namespaces apart.
    #[arg(long)]
    claim: String,
    /// The id of the backup [default: the newest].
    #[arg(long)]
    backup: Option<String>,
    #[command(flatten)]
    repository: RepositoryOptions,
}

pub fn download(
    options: &TargetOptions,
    arguments: &DownloadArguments,
    output: Output,
) -> Result<()> {
    let DownloadArguments { volume, claim, backup: id, repository } = arguments;
    let (client, repository) = (wait(options.connect())?.client(), repository.open()?);
    let all = repository.list()?;
    let chosen = match id {
        Some(id) => all.iter().find(|it| it.has_id(id)),
        None => newest(&all).remove(claim.as_str()),
    };
    let chosen = chosen
        .filter(|it| it.manifest.claim == *claim)
        .ok_or_else(|| not_found(id.as_ref().unwrap_or(claim)))?;
    let backup = to_continue(&wait(client.get_volume(volume))?, &all, chosen, id.is_some())?;
    let progress = progress();
    let restored = repository
        .restore(backup, &client, volume, &|done, all| progress.bytes(done, all, claim))?;
    progress.conclude(|| volume::show(&restored, output))
}
