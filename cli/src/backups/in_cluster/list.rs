//! Has the cluster list a target, and shows its BackupListings.

use super::{ClusterTarget, POLL_INTERVAL, choose, invalid, time_text};
use crate::connection::kubectl::{Forbidden, Kubectl};
use crate::connection::target::TargetOptions;
use crate::terminal::output::{Output, Table, size};
use anyhow::{Context as _, Result, bail, ensure};
use core::time::Duration;
use health::restores::LIST_NOW_ANNOTATION;
use resources::{BackupListing, BackupSource, BackupTarget, ListedBackup, ListingSpec, meta};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Instant;

/// After this long, the user is told where to look.
const HINT_DELAY: Duration = Duration::from_secs(60);

impl ClusterTarget {
    /// The BackupListings of the target, from a listing that has started after this call.
    pub(super) fn listings(&self) -> Result<Vec<BackupListing>> {
        let Self { kubectl, name } = self;
        self.request::<BackupTarget>(name, LIST_NOW_ANNOTATION)?;
        eprintln!("The cluster is listing target {name}.");
        let mut hint_time = Some(Instant::now() + HINT_DELAY);
        loop {
            let target = self.get::<BackupTarget>(name)?;
            // Another user's later request serves this one too.
            let request = meta::annotation(&target, LIST_NOW_ANNOTATION);
            if let Some(status) = &target.status
                && request == Some(&status.listing.request)
                && !status.listing.running
            {
                let error = &status.listing.error;
                if !error.is_empty() {
                    bail!("{error}; `kubectl get backuplistings` shows the last list");
                }
                break;
            }
            if hint_time.take_if(|time| *time < Instant::now()).is_some() {
                eprintln!(
                    "This takes long; see `kubectl get pods -A -l app.kubernetes.io/component=mover`."
                );
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let mut listings = kubectl.all::<BackupListing>().list()?;
        listings.retain(|listing| listing.spec.target == *name);
        Ok(listings)
    }
}

/// Shows the backups of `claim`, or of all claims, in the BackupTarget called `target`, or in the only one.
/// A user who may not read BackupTargets gets those that the BackupSources of a namespace show.
pub fn list(
    options: &TargetOptions,
    target: Option<&str>,
    claim: Option<&str>,
    output: Output,
) -> Result<()> {
    let listings = match (ClusterTarget::find(options, target), options.kubernetes()) {
        (Err(error), Ok(Some(kubectl))) if error.is::<Forbidden>() => {
            of_tenant(&kubectl, target, claim)?
        }
        (found, _) => found?.listings()?.into_iter().map(|listing| listing.spec).collect(),
    };
    show(&listings, claim, output)
}

fn of_tenant(
    kubectl: &Kubectl,
    target: Option<&str>,
    claim: Option<&str>,
) -> Result<Vec<ListingSpec>> {
    let namespace = match claim.and_then(|claim| claim.split_once('/')) {
        Some((namespace, _)) => namespace.to_owned(),
        None => kubectl.default_namespace()?,
    };
    let sources = kubectl.namespaced::<BackupSource>(&namespace).list()?;
    ensure!(
        !sources.is_empty(),
        "you may not read BackupTargets, and namespace {namespace} has no BackupSource that would \
         show its backups; create one (docs/tasks/backups/restore-claim.md), or pass NAMESPACE/NAME"
    );
    let by_target: BTreeMap<&str, &BackupSource> =
        sources.iter().map(|source| (source.spec.target.as_str(), source)).collect();
    let names = Vec::from_iter(by_target.keys().copied());
    let source = by_target[choose(&names, target).map_err(|reason| invalid("target", reason))?];
    let status = source.status.clone().unwrap_or_default();
    ensure!(status.error.is_empty(), "{}", status.error);
    let time = status.time.context("the target has not been listed yet; try again in a minute")?;
    eprintln!("These are the backups of namespace {namespace} as of {time}.");
    Ok(status.listings)
}

/// Prints by claim, with the oldest backup first.
fn show(listings: &[ListingSpec], claim: Option<&str>, output: Output) -> Result<()> {
    let mut table = Table::new(&[
        "ID",
        "CLAIM OR NAME",
        "TIME",
        "SIZE",
        "DATA",
        "CLUSTER",
        "VERIFIED",
        "SCHEDULE",
    ]);
    let mut all = Vec::new();
    for listing in listings {
        let name = listing.claim.as_str();
        if claim.is_some_and(|claim| claim != name) {
            continue;
        }
        let backups = &listing.backups;
        if listing.count != backups.len() {
            eprintln!("{name}: only the newest {} of {} are shown", backups.len(), listing.count);
        }
        for backup in backups.iter().rev() {
            let remark = if backup.misdated { " (wrong clock)" } else { "" };
            let verified = match backup.verified_time {
                _ if backup.damaged => "DAMAGED".to_owned(),
                Some(time) => time.to_string(),
                None => "never".to_owned(),
            };
            let cluster = if backup.cluster.is_empty() { "unknown" } else { &backup.cluster };
            table.row([
                backup.id.clone(),
                name.into(),
                format!("{}{remark}", time_text(backup.time)),
                size(backup.size_bytes),
                size(backup.data_bytes),
                cluster.chars().take(8).collect(),
                verified,
                backup.schedule.clone(),
            ]);
            all.push(to_json(name, backup));
        }
    }
    output.show(&json!(all), || table)
}

/// A backup as JSON, with the field names that a direct listing has.
fn to_json(name: &str, backup: &ListedBackup) -> Value {
    let unix_ms = |time: Option<jiff::Timestamp>| time.map_or(0, |time| time.as_millisecond());
    let name_field = if name.contains('/') { "claim" } else { "volume" };
    json!({
        "id": backup.id,
        name_field: name,
        "unix_ms": unix_ms(backup.time),
        "size_bytes": backup.size_bytes,
        "data_bytes": backup.data_bytes,
        "schedule": backup.schedule,
        "cluster": backup.cluster,
        "verified_unix_ms": unix_ms(backup.verified_time),
        "damaged": backup.damaged,
        "misdated": backup.misdated,
    })
}

/// The claim of the one backup whose id begins with `id`.
pub(super) fn claim_of(listings: &[BackupListing], id: &str) -> Result<String> {
    let has_id = |backup: &ListedBackup| id.len() >= 8 && backup.id.starts_with(id);
    let Some(listing) = listings.iter().find(|listing| listing.spec.backups.iter().any(has_id))
    else {
        bail!("{id:?} is neither NAMESPACE/NAME nor a backup's id; see `holdfast backup list`");
    };
    let claim = &listing.spec.claim;
    ensure!(claim.contains('/'), "volume {claim} had no claim; pass --target and --key-file");
    Ok(claim.to_owned())
}
