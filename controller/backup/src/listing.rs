//! Copies the list of each target's backups into BackupListings, one for each claim, so that users can see
//! it without the key.
//!
//! The copy is only for display. Restores and retention read the target itself, so a listing that is out
//! of date, edited or deleted harms nothing.

use crate::api::{Api, Result, owned_by, revision};
use crate::decide::has_passed;
use crate::mover::output;
use crate::mover::{Movers, State, Task};
use crate::target;
use client::credentials::secret::digest;
use core::time::Duration;
use health::restores::LIST_NOW_ANNOTATION;
use jiff::Timestamp;
use manifest::report::Backup;
use resources::meta::{annotation, name};
use resources::{
    BackupListing, BackupSchedule, BackupTarget, ListedBackup, ListingSpec, ListingStatus,
    TargetState,
};
use std::collections::BTreeMap;

/// Changes that were made from outside the cluster appear after this long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(6 * 3600);
const RETRY_BACKOFF: Duration = Duration::from_secs(600);
/// A listing has the newest so many backups, which keeps it well below the size limit of an object.
const MAX_BACKUPS: usize = 2000;
const MAX_NAME: usize = 253;

fn is_due(status: &ListingStatus, cause: &str, now: Timestamp) -> bool {
    let interval = if status.error.is_empty() { REFRESH_INTERVAL } else { RETRY_BACKOFF };
    cause != status.cause
        || has_passed(status.start_time.unwrap_or_default() + interval, interval, now)
}

/// Advances the listing of each target by one step. A result says whether that listing is running.
pub async fn advance_all(api: &Api, movers: &mut Movers<'_>, now: Timestamp) -> Vec<Result<bool>> {
    let (targets, schedules) = match tokio::try_join!(api.list(), api.list()) {
        Ok(objects) => objects,
        Err(error) => return vec![Err(error)],
    };
    let mut results = Vec::new();
    for target in &targets {
        results.push(advance(api, movers, target, &schedules, now).await);
    }
    results
}

async fn advance(
    api: &Api,
    movers: &mut Movers<'_>,
    target: &BackupTarget,
    schedules: &[BackupSchedule],
    now: Timestamp,
) -> Result<bool> {
    let mut target_status = target.status.clone().unwrap_or_default();
    let status = &mut target_status.listing;
    if status.running {
        let key = format!("{} {:?}", status.cause, status.start_time);
        match list(api, movers, target, &key).await {
            Ok(State::Absent | State::Running) => return Ok(true),
            Ok(State::Succeeded) => {
                status.time = status.start_time;
                status.error.clear();
            }
            Err(error) if error.is_lasting() => status.error = error.to_string(),
            Err(error) => return Err(error),
        }
        status.running = false;
    } else {
        let cause = cause(target, schedules);
        if !is_due(status, &cause, now) {
            return Ok(false);
        }
        status.cause = cause;
        status.request = request(target).into();
        status.start_time = Some(now);
        status.running = true;
    }
    let is_running = status.running;
    api.set_status(target, target_status).await?;
    Ok(is_running)
}

fn request(target: &BackupTarget) -> &str {
    annotation(target, LIST_NOW_ANNOTATION).unwrap_or_default()
}

/// Changes with the target and its health, on request, and when a run of one of its schedules has ended.
fn cause(target: &BackupTarget, schedules: &[BackupSchedule]) -> String {
    let is_failing = target::status_of(target).state == Some(TargetState::Failing);
    let mut causes = format!("{} {is_failing} {}", revision(target), request(target));
    for schedule in schedules {
        if schedule.spec.target == name(target) {
            let status = schedule.status.clone().unwrap_or_default();
            // A run in which one step fails has still added the backups of the others.
            let ended = status.run.saturating_sub(u64::from(status.is_running()));
            let last_success = status.last_success_time.map(|time| time.to_string());
            causes += &format!(" {ended} {}", last_success.unwrap_or_default());
        }
    }
    digest(causes.as_bytes())[..8].to_owned()
}

async fn list(
    api: &Api,
    movers: &mut Movers<'_>,
    target: &BackupTarget,
    key: &str,
) -> Result<State> {
    let task = Task::new("list", key, target).briefly();
    let state = movers.state(&task).await?;
    match state {
        State::Absent => {
            let mut arguments = vec!["list".to_owned()];
            if !crate::lookup::has_had_repository(target) {
                arguments.push("--may-be-new".into());
            }
            movers.start(&task, arguments).await?;
        }
        State::Running => {}
        State::Succeeded => {
            let backups: Vec<Backup> = movers.output(&task).await?;
            publish(api, target, listings(target, &backups)).await?;
        }
    }
    Ok(state)
}

/// Makes `wanted` the listings of `target`.
async fn publish(
    api: &Api,
    target: &BackupTarget,
    mut wanted: BTreeMap<String, BackupListing>,
) -> Result<()> {
    for existing in api.list::<BackupListing>().await? {
        if existing.spec.target != name(target) {
            continue;
        }
        match wanted.remove(name(&existing)) {
            None => api.delete(&existing).await?,
            Some(listing) if listing.spec == existing.spec => {}
            Some(listing) => {
                let mut changed = existing.clone();
                changed.metadata.owner_references = listing.metadata.owner_references;
                changed.spec = listing.spec;
                api.update(&existing, &changed).await?;
            }
        }
    }
    for listing in wanted.values() {
        api.create(listing).await?;
    }
    Ok(())
}

/// The BackupListings by name, from the output of `holdfast backup list`, which has the oldest first.
fn listings(target: &BackupTarget, backups: &[Backup]) -> BTreeMap<String, BackupListing> {
    let mut by_claim = BTreeMap::<&str, Vec<ListedBackup>>::new();
    for backup in backups.iter().rev() {
        by_claim.entry(backup.manifest.name()).or_default().push(entry(backup));
    }
    let mut listings = BTreeMap::new();
    for (claim, mut entries) in by_claim {
        let count = entries.len();
        entries.truncate(MAX_BACKUPS);
        let object_name = object_name(name(target), claim);
        let spec = ListingSpec {
            target: name(target).into(),
            claim: claim.into(),
            count,
            backups: entries,
        };
        let mut listing = BackupListing::new(&object_name, spec);
        listing.metadata.owner_references = owned_by(target);
        listings.insert(object_name, listing);
    }
    listings
}

/// What users need to choose a backup.
fn entry(backup: &Backup) -> ListedBackup {
    ListedBackup {
        id: backup.id.clone(),
        time: output::time(backup.manifest.unix_ms),
        size_bytes: backup.manifest.size_bytes,
        data_bytes: backup.manifest.data_bytes,
        schedule: backup.manifest.schedule.clone(),
        cluster: backup.manifest.cluster.clone(),
        verified_time: output::time(backup.verified_unix_ms),
        misdated: backup.misdated,
        damaged: backup.damaged,
        lost_blocks: backup.manifest.lost_offsets.len(),
    }
}

/// `TARGET.NAMESPACE.CLAIM` where that is valid and unambiguous, and otherwise a digest.
fn object_name(target: &str, claim: &str) -> String {
    let is_label = |part: &str| {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        part.chars().all(is_allowed) && !part.is_empty() && part.trim_matches('-') == part
    };
    let parts: Vec<&str> = [target].into_iter().chain(claim.split('/')).collect();
    let readable = parts.join(".");
    if parts.iter().all(|part| is_label(part)) && readable.len() <= MAX_NAME {
        readable
    } else {
        digest(format!("{target} {claim}").as_bytes())[..16].to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse;
    use serde_json::json;

    #[test]
    fn backups_are_listed_by_claim_with_the_newest_first() {
        let target = BackupTarget::new("offsite", Default::default());
        let backups = [
            json!({ "id": "a", "claim": "shop/data", "unix_ms": 9000, "misdated": true }),
            json!({ "id": "b", "claim": "", "volume": "db", "labels": { "app": "pg" } }),
            json!({ "id": "c", "claim": "shop/data", "verified_unix_ms": 0, "misdated": false }),
        ];
        let listings = listings(&target, &backups.map(parse));
        assert_eq!(Vec::from_iter(listings.keys()), ["offsite.db", "offsite.shop.data"]);
        assert_eq!(listings["offsite.db"].spec.backups, [parse(json!({ "id": "b" }))]);
        let older = json!({ "id": "a", "time": "1970-01-01T00:00:09Z", "misdated": true });
        assert_eq!(
            listings["offsite.shop.data"].spec.backups,
            [json!({ "id": "c" }), older].map(parse)
        );
    }

    #[test]
    fn names_that_would_be_invalid_or_collide_are_replaced() {
        assert_ne!(object_name("a.b", "c/d"), object_name("a", "b/c.d"));
        for claim in ["My Volume", "shop/-data", "", &"x".repeat(MAX_NAME)] {
            assert_eq!(object_name("offsite", claim).len(), 16, "{claim}");
        }
    }

    #[test]
    fn listing_is_repeated_after_a_change_and_sooner_after_an_error() {
        for (cause, error, minutes, expected) in [
            ("same", "", 20, false),
            ("other", "", 0, true),
            ("same", "denied", 5, false),
            ("same", "denied", 20, true),
            ("same", "", 400, true),
        ] {
            let status = ListingStatus {
                cause: "same".into(),
                error: error.into(),
                start_time: Some(Timestamp::UNIX_EPOCH),
                ..ListingStatus::default()
            };
            let now = Timestamp::UNIX_EPOCH + Duration::from_secs(60 * minutes);
            assert_eq!(is_due(&status, cause, now), expected, "{cause} {error} {minutes}");
        }
    }
}
