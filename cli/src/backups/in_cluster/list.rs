//! Has the cluster list a target, and shows its BackupListings.

use super::{ClusterTarget, POLL_INTERVAL, TARGETS};
use crate::output::{Output, Table, size};
use anyhow::{Result, bail, ensure};
use core::time::Duration;
use health::kubernetes::{items, text};
use health::restores::LIST_NOW_ANNOTATION;
use serde_json::{Value, json};
use std::time::Instant;

/// After this long, the user is told where to look.
const HINT_DELAY: Duration = Duration::from_secs(60);

impl ClusterTarget {
    /// The BackupListings of the target, from a listing that has started after this call.
    pub(super) fn listings(&self) -> Result<Vec<Value>> {
        let Self { kubectl, name } = self;
        self.request(TARGETS, name, LIST_NOW_ANNOTATION)?;
        eprintln!("The cluster is listing target {name}.");
        let mut hint_time = Some(Instant::now() + HINT_DELAY);
        loop {
            let target = self.get(TARGETS, name)?;
            let status = &target["status"]["listing"];
            // Another user's later request serves this one too.
            let request = &target["metadata"]["annotations"][LIST_NOW_ANNOTATION];
            if status["request"] == *request && status["running"] == false {
                let error = text(status, "/error");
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
        let mut listings = kubectl.list(&["backuplistings.holdfast.dev"])?;
        listings.retain(|listing| listing["target"] == *name);
        Ok(listings)
    }
}

/// Shows the backups of `claim` or of all claims, by claim and with the oldest first.
pub fn list(target: &ClusterTarget, claim: Option<&str>, output: Output) -> Result<()> {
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
    for listing in target.listings()? {
        let name = text(&listing, "/claim");
        if claim.is_some_and(|claim| claim != name) {
            continue;
        }
        let backups = items(&listing, "/backups");
        if listing["count"] != backups.len() {
            eprintln!(
                "{name}: only the newest {} of {} are shown",
                backups.len(),
                listing["count"]
            );
        }
        for backup in backups.iter().rev() {
            let remark = if backup["misdated"] == true { " (wrong clock)" } else { "" };
            let verified = if backup["damaged"] == true {
                "DAMAGED"
            } else {
                backup["verifiedTime"].as_str().unwrap_or("never")
            };
            table.row([
                text(backup, "/id").into(),
                name.into(),
                format!("{}{remark}", text(backup, "/time")),
                size(backup["sizeBytes"].as_u64().unwrap_or_default()),
                size(backup["dataBytes"].as_u64().unwrap_or_default()),
                backup["cluster"].as_str().unwrap_or("unknown").chars().take(8).collect(),
                verified.into(),
                text(backup, "/schedule").into(),
            ]);
            all.push(to_json(name, backup));
        }
    }
    output.show(&json!(all), || table)
}

/// A backup as JSON, with the field names that a direct listing has.
fn to_json(name: &str, backup: &Value) -> Value {
    let unix_ms = |field| {
        text(backup, field).parse().map_or(0, |time: jiff::Timestamp| time.as_millisecond())
    };
    let name_field = if name.contains('/') { "claim" } else { "volume" };
    json!({
        "id": backup["id"],
        name_field: name,
        "unix_ms": unix_ms("/time"),
        "size_bytes": backup["sizeBytes"],
        "data_bytes": backup["dataBytes"],
        "schedule": text(backup, "/schedule"),
        "cluster": text(backup, "/cluster"),
        "verified_unix_ms": unix_ms("/verifiedTime"),
        "damaged": backup["damaged"] == true,
        "misdated": backup["misdated"] == true,
    })
}

/// The claim of the one backup whose id begins with `id`.
pub(super) fn claim_of(listings: &[Value], id: &str) -> Result<String> {
    let has_id = |backup: &Value| id.len() >= 8 && text(backup, "/id").starts_with(id);
    let Some(listing) =
        listings.iter().find(|listing| items(listing, "/backups").iter().any(has_id))
    else {
        bail!("{id:?} is neither NAMESPACE/NAME nor a backup's id; see `holdfast backup list`");
    };
    let claim = text(listing, "/claim");
    ensure!(claim.contains('/'), "volume {claim} had no claim; pass --target and --key-file");
    Ok(claim.to_owned())
}
