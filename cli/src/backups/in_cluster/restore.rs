//! Creates a BackupRestore for each claim, and follows them.

use super::list::claim_of;
use super::{ClusterTarget, NOT_STARTED, Narrator, POLL_INTERVAL, time_text};
use crate::terminal::confirm::Confirmation;
use crate::terminal::output::{Output, Table};
use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use resources::meta::{self, full_name};
use resources::{BackupRestore, RestorePhase, RestoreSpec};

pub enum Claims<'a> {
    /// Ids of backups, and claims for their newest.
    Named(&'a [String]),
    /// All that have a backup, in this namespace or in any.
    All { namespace: Option<&'a str> },
}

pub struct Request<'a> {
    pub claims: Claims<'a>,
    /// Another claim for the data.
    pub into: Option<&'a str>,
    pub cluster: Option<&'a str>,
    pub in_place: bool,
    pub confirmation: Confirmation,
}

/// Restores what can be restored, and then fails if anything could not.
pub fn restore(target: &ClusterTarget, request: &Request<'_>, output: Output) -> Result<()> {
    let existing = target.kubectl.all::<BackupRestore>().list()?;
    let claims = target.kubectl.all::<PersistentVolumeClaim>().list()?;
    let unfinished = |spec: &RestoreSpec| {
        existing
            .iter()
            .find(|object| asks_for(object, spec) && object.phase() != RestorePhase::Done)
    };
    let mut wanted = Vec::new();
    for spec in specs(target, request)? {
        let is_taken = claims.iter().any(|claim| full_name(claim) == spec.into);
        if !is_taken || spec.in_place || unfinished(&spec).is_some() {
            wanted.push(spec);
            continue;
        }
        ensure!(
            matches!(request.claims, Claims::All { .. }),
            "claim {} exists; name another with --claim, or replace its data with --in-place",
            spec.into
        );
        eprintln!("{} exists, and is left as it is.", spec.into);
    }
    if request.confirmation.dry_run {
        return show(
            &Vec::from_iter(wanted.into_iter().map(BackupRestore::with_generated_name)),
            output,
        );
    }
    if matches!(request.claims, Claims::All { .. }) && !wanted.is_empty() {
        let mut table = Table::new(&["ACTION", "CLAIM"]);
        for spec in &wanted {
            let exists = claims.iter().any(|claim| full_name(claim) == spec.into);
            let action = if exists { "replace" } else { "create" };
            table.row([action.to_owned(), spec.into.escape_debug().to_string()]);
        }
        eprint!("{}", table.render());
        request.confirmation.ask("Restore these claims, and create their namespaces?")?;
    }
    let mut names = Vec::new();
    for spec in &wanted {
        names.push(match unfinished(spec) {
            Some(object) => meta::name(object).to_owned(),
            None => submit(target, spec, &request.claims)?,
        });
    }
    let done = follow(target, &names)?;
    show(&done, output)?;
    ensure!(
        done.len() == names.len(),
        "only {} of {} claims were restored",
        done.len(),
        names.len()
    );
    Ok(())
}

fn specs(target: &ClusterTarget, request: &Request<'_>) -> Result<Vec<RestoreSpec>> {
    let spec = |claim: &str, backup: Option<&str>| RestoreSpec {
        target: target.name.clone(),
        claim: claim.to_owned(),
        backup: backup.map(str::to_owned),
        cluster: request.cluster.map(str::to_owned),
        into: request.into.unwrap_or(claim).to_owned(),
        in_place: request.in_place,
        ..RestoreSpec::default()
    };
    let mut specs = Vec::new();
    let namespace = match request.claims {
        Claims::Named(names) => {
            ensure!(names.len() == 1 || request.into.is_none(), "--claim takes one backup");
            let has_ids = names.iter().any(|name| !name.contains('/'));
            let listings = if has_ids { target.listings()? } else { Vec::new() };
            for name in names {
                if name.contains('/') {
                    specs.push(spec(name, None));
                } else {
                    specs.push(spec(&claim_of(&listings, name)?, Some(name)));
                }
            }
            return Ok(specs);
        }
        Claims::All { namespace } => namespace,
    };
    for listing in target.listings()? {
        let claim = &listing.spec.claim;
        match claim.split_once('/') {
            Some((own, _)) if namespace.is_none_or(|wanted| wanted == own) => {
                specs.push(spec(claim, None));
            }
            None if namespace.is_none() => {
                eprintln!("Volume {claim} had no claim; restore it with --target and --key-file.");
            }
            _ => {}
        }
    }
    ensure!(
        !specs.is_empty(),
        "the target has no backup of such a claim; see `holdfast backup list`"
    );
    Ok(specs)
}

/// Creates the BackupRestore, and returns its name.
fn submit(target: &ClusterTarget, spec: &RestoreSpec, claims: &Claims<'_>) -> Result<String> {
    let kubectl = &target.kubectl;
    let (namespace, _) = spec.into.split_once('/').unwrap_or_default();
    if !kubectl.all::<Namespace>().exists(namespace)? {
        // `--all` in a new cluster finds none of the namespaces. Any other may be a typing error.
        ensure!(
            matches!(claims, Claims::All { .. }),
            "there is no namespace {namespace}; create it first"
        );
        kubectl.run(&["create", "namespace", "--", namespace])?;
    }
    let created = kubectl.create(&BackupRestore::with_generated_name(spec.clone()))?;
    let name = meta::name(&created).to_owned();
    eprintln!(
        "{}: the cluster restores it, also if you interrupt this command. To cancel it before the claim is replaced: kubectl delete backuprestore {name}",
        spec.into
    );
    Ok(name)
}

/// Waits until each request is done or has failed, and returns those that are done.
fn follow(target: &ClusterTarget, names: &[String]) -> Result<Vec<BackupRestore>> {
    let mut open = Vec::from_iter(names.iter().map(|name| (name, Narrator::default())));
    let mut done = Vec::new();
    while !open.is_empty() {
        std::thread::sleep(POLL_INTERVAL);
        let objects = target.kubectl.all::<BackupRestore>().list()?;
        for (name, mut narrator) in core::mem::take(&mut open) {
            let object = objects.iter().find(|object| meta::name(*object) == name);
            let object = object.with_context(|| format!("BackupRestore {name} was deleted"))?;
            let into = &object.spec.into;
            let status = object.status.as_ref();
            let error = status.map_or("", |status| &status.error);
            match object.phase() {
                RestorePhase::Done => done.push(object.clone()),
                _ if error.is_empty() => {
                    narrator.say(into, status.map_or(NOT_STARTED, |status| &status.message));
                    open.push((name, narrator));
                }
                // It has created nothing, and must not surprise the user by succeeding later.
                RestorePhase::Pending => {
                    target.kubectl.all::<BackupRestore>().delete(name)?;
                    eprintln!("{into}: {error}");
                }
                // Without the request, the restored volume would stay reserved for a claim of this name.
                RestorePhase::Binding => eprintln!(
                    "{into}: {error}; BackupRestore {name} continues when that is corrected, so do not delete it"
                ),
                RestorePhase::Restoring => eprintln!(
                    "{into}: {error}; BackupRestore {name} keeps trying until you delete it"
                ),
            }
        }
    }
    Ok(done)
}

/// Whether `request` is the same restore as `spec`, which never allows another volume mode.
fn asks_for(request: &BackupRestore, spec: &RestoreSpec) -> bool {
    *spec == RestoreSpec { allow_volume_mode_change: false, ..request.spec.clone() }
}

fn show(objects: &[BackupRestore], output: Output) -> Result<()> {
    output.show(&serde_json::to_value(objects)?, || {
        let mut table = Table::new(&["CLAIM", "FROM", "BACKUP TIME", "RESULT"]);
        for object in objects {
            let status = object.status.clone().unwrap_or_default();
            table.row([
                object.spec.into.clone(),
                object.spec.claim.clone(),
                time_text(status.backup_time),
                status.message,
            ]);
        }
        table
    })
}
