//! Copies the list of each target's backups into BackupListings, one for each claim, so that users can see
//! it without the key.
//!
//! The copy is only for display. Restores and retention read the target itself, so a listing that is out
//! of date, edited or deleted harms nothing.

use crate::api::{Api, Error, HOLDFAST, Result, name, owned_by, revision};
use crate::decide::has_passed;
use crate::mover::{Movers, State, Task};
use crate::target;
use client::credentials::secret::digest;
use core::time::Duration;
use health::kubernetes::{items, text};
use health::restores::LIST_NOW_ANNOTATION;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Changes that were made from outside the cluster appear after this long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(6 * 3600);
const RETRY_BACKOFF: Duration = Duration::from_secs(600);
/// A listing has the newest so many backups, which keeps it well below the size limit of an object.
const MAX_BACKUPS: usize = 2000;
const MAX_NAME: usize = 253;

/// The field `status.listing` of a BackupTarget.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    /// A digest of everything whose change starts a listing.
    cause: String,
    /// The value of [`LIST_NOW_ANNOTATION`] when the last listing started.
    request: String,
    start_time: Option<Timestamp>,
    running: bool,
    /// When the last successful listing started.
    time: Option<Timestamp>,
    error: String,
}

impl Status {
    fn is_due(&self, cause: &str, now: Timestamp) -> bool {
        let interval = if self.error.is_empty() { REFRESH_INTERVAL } else { RETRY_BACKOFF };
        cause != self.cause
            || has_passed(self.start_time.unwrap_or_default() + interval, interval, now)
    }
}

/// Advances the listing of each target by one step. A result says whether that listing is running.
pub async fn advance_all(api: &Api, movers: &mut Movers<'_>, now: Timestamp) -> Vec<Result<bool>> {
    let schedules = format!("{HOLDFAST}/backupschedules");
    let (targets, schedules) = match tokio::try_join!(api.targets(), api.list(&schedules, "")) {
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
    target: &Value,
    schedules: &[Value],
    now: Timestamp,
) -> Result<bool> {
    let mut status = Status::deserialize(&target["status"]["listing"]).unwrap_or_default();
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
        if !status.is_due(&cause, now) {
            return Ok(false);
        }
        status.cause = cause;
        status.request = request(target).into();
        status.start_time = Some(now);
        status.running = true;
    }
    let patch = json!({ "status": { "listing": status } });
    api.patch(&format!("{HOLDFAST}/backuptargets"), target, patch).await?;
    Ok(status.running)
}

fn request(target: &Value) -> &str {
    target["metadata"]["annotations"][LIST_NOW_ANNOTATION].as_str().unwrap_or_default()
}

/// Changes with the target and its health, on request, and when a run of one of its schedules has ended.
fn cause(target: &Value, schedules: &[Value]) -> String {
    let is_failing = target::Status::of(target).state == target::State::Failing;
    let mut causes = format!("{} {is_failing} {}", revision(target), request(target));
    for schedule in schedules {
        if schedule["spec"]["target"] == name(target) {
            // A run in which one step fails has still added the backups of the others.
            let is_running =
                items(schedule, "/status/steps").iter().any(|step| step["running"] == true);
            let ended =
                schedule["status"]["run"].as_i64().unwrap_or_default() - i64::from(is_running);
            causes += &format!(" {ended} {}", text(schedule, "/status/lastSuccessTime"));
        }
    }
    digest(causes.as_bytes())[..8].to_owned()
}

async fn list(api: &Api, movers: &mut Movers<'_>, target: &Value, key: &str) -> Result<State> {
    let task = Task::new("list", key, target).briefly();
    let state = movers.state(&task).await?;
    match state {
        State::Absent => movers.start(&task, vec!["list".into()]).await?,
        State::Running => {}
        State::Succeeded => {
            let Value::Array(backups) = movers.output(&task).await? else {
                return Err(Error::Failed("the data mover has printed no list".into()));
            };
            publish(api, target, listings(target, &backups)).await?;
        }
    }
    Ok(state)
}

/// Makes `wanted` the listings of `target`.
async fn publish(api: &Api, target: &Value, mut wanted: BTreeMap<String, Value>) -> Result<()> {
    let path = format!("{HOLDFAST}/backuplistings");
    for existing in api.list(&path, "").await? {
        if existing["target"] != name(target) {
            continue;
        }
        match wanted.remove(name(&existing)) {
            None => api.delete(&path, &existing).await?,
            Some(listing) if listing["backups"] == existing["backups"] => {}
            Some(listing) => api.patch(&path, &existing, listing).await?,
        }
    }
    for listing in wanted.values() {
        api.create(&path, listing).await?;
    }
    Ok(())
}

/// The BackupListings by name, from the output of `holdfast backup list`, which has the oldest first.
fn listings(target: &Value, backups: &[Value]) -> BTreeMap<String, Value> {
    let mut by_claim = BTreeMap::<&str, Vec<Value>>::new();
    for backup in backups.iter().rev() {
        let claim = match text(backup, "/claim") {
            "" => text(backup, "/volume"),
            claim => claim,
        };
        by_claim.entry(claim).or_default().push(entry(backup));
    }
    let mut listings = BTreeMap::new();
    for (claim, mut entries) in by_claim {
        let count = entries.len();
        entries.truncate(MAX_BACKUPS);
        let object_name = object_name(name(target), claim);
        let owner = owned_by("holdfast.dev/v1alpha1", "BackupTarget", target);
        let listing = json!({
            "apiVersion": "holdfast.dev/v1alpha1",
            "kind": "BackupListing",
            "metadata": { "name": object_name, "ownerReferences": owner },
            "target": name(target),
            "claim": claim,
            "count": count,
            "backups": entries,
        });
        listings.insert(object_name, listing);
    }
    listings
}

/// What users need to choose a backup. Absent fields are left out, as the API server would do.
fn entry(backup: &Value) -> Value {
    let time = |field: &str| {
        let unix_ms = backup[field].as_i64().filter(|unix_ms| *unix_ms > 0)?;
        Timestamp::from_second(unix_ms / 1000).ok()
    };
    let fields = [
        ("id", backup["id"].clone()),
        ("time", json!(time("unix_ms"))),
        ("sizeBytes", backup["size_bytes"].clone()),
        ("dataBytes", backup["data_bytes"].clone()),
        ("schedule", backup["schedule"].clone()),
        ("cluster", backup["cluster"].clone()),
        ("verifiedTime", json!(time("verified_unix_ms"))),
        ("misdated", backup["misdated"].clone()),
        ("damaged", backup["damaged"].clone()),
        ("lostBlocks", json!(backup["lost_offsets"].as_array().map(Vec::len))),
    ];
    let mut entry = json!({});
    for (key, value) in fields {
        if !value.is_null() && value != "" && value != false {
            entry[key] = value;
        }
    }
    entry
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

    #[test]
    fn backups_are_listed_by_claim_with_the_newest_first() {
        let target = json!({ "metadata": { "name": "offsite" } });
        let backups = [
            json!({ "id": "a", "claim": "shop/data", "unix_ms": 9000, "misdated": true }),
            json!({ "id": "b", "claim": "", "volume": "db", "labels": { "app": "pg" } }),
            json!({ "id": "c", "claim": "shop/data", "verified_unix_ms": 0, "misdated": false }),
        ];
        let listings = listings(&target, &backups);
        assert_eq!(Vec::from_iter(listings.keys()), ["offsite.db", "offsite.shop.data"]);
        assert_eq!(listings["offsite.db"]["backups"], json!([{ "id": "b" }]));
        let older = json!({ "id": "a", "time": "1970-01-01T00:00:09Z", "misdated": true });
        assert_eq!(listings["offsite.shop.data"]["backups"], json!([{ "id": "c" }, older]));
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
            let status = Status {
                cause: "same".into(),
                error: error.into(),
                start_time: Some(Timestamp::UNIX_EPOCH),
                ..Status::default()
            };
            let now = Timestamp::UNIX_EPOCH + Duration::from_secs(60 * minutes);
            assert_eq!(status.is_due(cause, now), expected, "{cause} {error} {minutes}");
        }
    }
}
