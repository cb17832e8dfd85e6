//! Runs the schedules of a target at once, and follows their backups.

use super::{ClusterTarget, NOT_STARTED, Narrator, POLL_INTERVAL, name_of};
use crate::output::{Output, Table};
use anyhow::{Context as _, Result, bail, ensure};
use health::kubernetes::{items, text};
use health::restores::RUN_NOW_ANNOTATION;
use serde_json::{Value, json};

const SCHEDULES: &str = "backupschedules.holdfast.dev";

/// Backs up `claims`, which are `namespace/name`, or else all that the target's schedules select.
pub fn create(target: &ClusterTarget, claims: &[String], output: Output) -> Result<()> {
    let names = schedules_for(target, claims)?;
    for name in &names {
        target.request(SCHEDULES, name, RUN_NOW_ANNOTATION)?;
        eprintln!("Schedule {name} backs up all its claims, also if you interrupt this command.");
    }
    let mut table = Table::new(&["SCHEDULE", "BACKED UP AT"]);
    let mut all = Vec::new();
    for name in &names {
        let mut narrator = Narrator::default();
        let schedule = loop {
            let schedule = target.get(SCHEDULES, name)?;
            if is_done(&schedule, claims).with_context(|| format!("schedule {name}"))? {
                break schedule;
            }
            let progress = text(&schedule, "/status/progress");
            narrator.say(name, if has_started(&schedule) { progress } else { NOT_STARTED });
            std::thread::sleep(POLL_INTERVAL);
        };
        let time = text(&schedule, "/status/startTime");
        table.row([name.clone(), time.to_owned()]);
        all.push(json!({ "schedule": name, "start_time": time }));
    }
    output.show(&json!(all), || table)
}

/// The names of the schedules to run: one for each claim, or all of the target.
fn schedules_for(target: &ClusterTarget, claims: &[String]) -> Result<Vec<String>> {
    let mut schedules = target.kubectl.list(&[SCHEDULES])?;
    schedules.retain(|schedule| {
        schedule["spec"]["target"] == target.name && schedule["spec"]["suspend"] != true
    });
    let advice = "create a BackupSchedule or resume one (see docs/backup.md)";
    ensure!(!schedules.is_empty(), "target {} has no active schedule; {advice}", target.name);
    if claims.is_empty() {
        return Ok(schedules.iter().map(|schedule| name_of(schedule).to_owned()).collect());
    }
    let mut names = Vec::new();
    for claim in claims {
        let refusal = || format!("{claim:?} is not a claim; accepted: NAMESPACE/NAME");
        let (namespace, name) = claim.split_once('/').with_context(refusal)?;
        let found = target.kubectl.find(&["persistentvolumeclaim", "-n", namespace, "--", name])?;
        let found = found.with_context(refusal)?;
        let volume = match text(&found, "/spec/volumeName") {
            "" => Value::Null,
            name => target.get("persistentvolume", name)?,
        };
        ensure!(health::binding::handle(&volume).is_some(), "claim {claim} has no Holdfast volume");
        let Some(schedule) = schedules.iter().find(|schedule| selects(schedule, &found)) else {
            bail!("no active schedule of target {} selects {claim}; {advice}", target.name);
        };
        names.push(name_of(schedule).to_owned());
    }
    names.sort();
    names.dedup();
    Ok(names)
}

fn selects(schedule: &Value, claim: &Value) -> bool {
    let labels = &claim["metadata"]["labels"];
    let selector = &schedule["spec"]["selector"];
    let namespaces = items(schedule, "/spec/namespaces");
    let mut required = selector["matchLabels"].as_object().into_iter().flatten();
    let is_satisfied = |rule: &Value| {
        let value = &labels[text(rule, "/key")];
        match text(rule, "/operator") {
            "In" => items(rule, "/values").contains(value),
            "NotIn" => !items(rule, "/values").contains(value),
            "Exists" => !value.is_null(),
            _ => value.is_null(),
        }
    };
    (namespaces.is_empty() || namespaces.contains(&claim["metadata"]["namespace"]))
        && required.all(|(key, value)| labels[key] == *value)
        && items(selector, "/matchExpressions").iter().all(is_satisfied)
}

/// Another user's later request serves this one too.
fn has_started(schedule: &Value) -> bool {
    schedule["status"]["runNow"] == schedule["metadata"]["annotations"][RUN_NOW_ANNOTATION]
}

/// Whether the requested run has backed up those of `claims` that it has, or all if there are none.
fn is_done(schedule: &Value, claims: &[String]) -> Result<bool> {
    let status = &schedule["status"];
    if !has_started(schedule) {
        return Ok(false);
    }
    ensure!(status["state"] != "Suspended", "it was suspended");
    // A schedule without a revision cannot run.
    if text(status, "/revision").is_empty() || status["groups"] == 0 {
        bail!("{}", text(status, "/error"));
    }
    let mut is_done = true;
    for step in items(status, "/steps") {
        let is_wanted =
            claims.is_empty() || claims.iter().any(|claim| !step["claims"][claim].is_null());
        if step["work"] != "Claims" || !is_wanted {
            continue;
        }
        // A run clears these times, so the error is not an old one.
        if !step["retryTime"].is_null() {
            bail!("{}; the schedule keeps trying", text(step, "/error"));
        }
        is_done = false;
    }
    Ok(is_done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selector_and_namespaces_must_both_match() {
        let claim = json!({ "metadata": { "namespace": "shop", "labels": { "app": "pg" } } });
        let rule = |key: &str, operator: &str| {
            let rule = json!({ "key": key, "operator": operator, "values": ["pg"] });
            json!({ "selector": { "matchExpressions": [rule] } })
        };
        for (spec, expected) in [
            (json!({}), true),
            (json!({ "namespaces": ["test"] }), false),
            (
                json!({ "namespaces": ["shop"], "selector": { "matchLabels": { "app": "pg" } } }),
                true,
            ),
            (json!({ "selector": { "matchLabels": { "app": "web" } } }), false),
            (rule("app", "In"), true),
            (rule("app", "NotIn"), false),
            (rule("tier", "NotIn"), true),
            (rule("tier", "Exists"), false),
            (rule("tier", "DoesNotExist"), true),
        ] {
            assert_eq!(selects(&json!({ "spec": spec }), &claim), expected, "{spec}");
        }
    }

    #[test]
    fn command_ends_with_the_backups_that_it_has_asked_for() {
        let step = |claim: &str| json!({ "work": "Claims", "claims": { claim: "volume" } });
        let failed = |claim: &str| {
            let mut step = step(claim);
            step["retryTime"] = json!("2026-01-01T00:00:00Z");
            step
        };
        for (served, revision, steps, expected) in [
            ("old", "r", json!([]), Some(false)),
            ("new", "r", json!([step("shop/data")]), Some(false)),
            ("new", "r", json!([failed("shop/other"), { "work": "Prune" }]), Some(true)),
            ("new", "r", json!([failed("shop/data")]), None),
            ("new", "", json!([]), None),
        ] {
            let schedule = json!({
                "metadata": { "annotations": { RUN_NOW_ANNOTATION: "new" } },
                "status": { "runNow": served, "revision": revision, "steps": steps },
            });
            assert_eq!(is_done(&schedule, &["shop/data".into()]).ok(), expected, "{schedule}");
        }
    }
}
