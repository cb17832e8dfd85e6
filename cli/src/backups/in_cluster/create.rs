//! Runs the schedules of a target at once, and follows their backups.

use super::{ClusterTarget, NOT_STARTED, Narrator, POLL_INTERVAL, time_text};
use crate::terminal::output::{Output, Table};
use anyhow::{Context as _, Result, bail, ensure};
use health::binding::handle;
use health::kubernetes::volume_name;
use health::restores::RUN_NOW_ANNOTATION;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelectorRequirement;
use resources::{BackupSchedule, ScheduleSpec, ScheduleState, ScheduleStatus, Work, meta};
use serde_json::json;

/// Backs up `claims`, which are `namespace/name`, or else all that the target's schedules select.
pub fn create(target: &ClusterTarget, claims: &[String], output: Output) -> Result<()> {
    let names = schedules_for(target, claims)?;
    for name in &names {
        target.request::<BackupSchedule>(name, RUN_NOW_ANNOTATION)?;
        eprintln!("Schedule {name} backs up all its claims, also if you interrupt this command.");
    }
    let mut table = Table::new(&["SCHEDULE", "BACKED UP AT"]);
    let mut all = Vec::new();
    for name in &names {
        let mut narrator = Narrator::default();
        let schedule = loop {
            let schedule = target.get::<BackupSchedule>(name)?;
            if is_done(&schedule, claims).with_context(|| format!("schedule {name}"))? {
                break schedule;
            }
            narrator.say(name, requested_run(&schedule).map_or(NOT_STARTED, |run| &run.progress));
            std::thread::sleep(POLL_INTERVAL);
        };
        let time = time_text(schedule.status.and_then(|status| status.start_time));
        table.row([name.clone(), time.clone()]);
        all.push(json!({ "schedule": name, "start_time": time }));
    }
    output.show(&json!(all), || table)
}

/// The names of the schedules to run: one for each claim, or all of the target.
fn schedules_for(target: &ClusterTarget, claims: &[String]) -> Result<Vec<String>> {
    let mut schedules = target.kubectl.all::<BackupSchedule>().list()?;
    schedules
        .retain(|schedule| schedule.spec.target == target.name && !schedule.spec.common.suspend);
    let advice = "create a BackupSchedule or resume one (see docs/tasks/backups/schedule.md)";
    ensure!(!schedules.is_empty(), "target {} has no active schedule; {advice}", target.name);
    if claims.is_empty() {
        return Ok(schedules.iter().map(|schedule| meta::name(schedule).to_owned()).collect());
    }
    let mut names = Vec::new();
    for claim in claims {
        let refusal = || format!("{claim:?} is not a claim; accepted: NAMESPACE/NAME");
        let (namespace, name) = claim.split_once('/').with_context(refusal)?;
        let found = target.kubectl.namespaced::<PersistentVolumeClaim>(namespace).find(name)?;
        let found = found.with_context(refusal)?;
        let volumes = match volume_name(&found) {
            "" => Vec::new(),
            name => target.kubectl.all::<PersistentVolume>().with_name(name).list()?,
        };
        ensure!(volumes.first().and_then(handle).is_some(), "claim {claim} has no Holdfast volume");
        let Some(schedule) =
            schedules.iter().find(|schedule| selects(&schedule.spec.common, &found))
        else {
            bail!("no active schedule of target {} selects {claim}; {advice}", target.name);
        };
        names.push(meta::name(schedule).to_owned());
    }
    names.sort();
    names.dedup();
    Ok(names)
}

fn selects(schedule: &ScheduleSpec, claim: &PersistentVolumeClaim) -> bool {
    let ScheduleSpec { namespaces, selector, .. } = schedule;
    let mut required = selector.match_labels.iter().flatten();
    let is_satisfied = |rule: &LabelSelectorRequirement| {
        let value = meta::label(claim, &rule.key);
        let is_listed = rule.values.iter().flatten().any(|listed| value == Some(listed));
        match rule.operator.as_str() {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "Exists" => value.is_some(),
            _ => value.is_none(),
        }
    };
    (namespaces.is_empty() || namespaces.iter().any(|name| name == meta::namespace(claim)))
        && required.all(|(key, value)| meta::label(claim, key) == Some(value))
        && selector.match_expressions.iter().flatten().all(is_satisfied)
}

/// The status, once the requested run has started. Another user's later request serves this one too.
fn requested_run(schedule: &BackupSchedule) -> Option<&ScheduleStatus> {
    let request = meta::annotation(schedule, RUN_NOW_ANNOTATION)?;
    schedule.status.as_ref().filter(|status| status.run_now == request)
}

/// Whether the requested run has backed up those of `claims` that it has, or all if there are none.
fn is_done(schedule: &BackupSchedule, claims: &[String]) -> Result<bool> {
    let Some(status) = requested_run(schedule) else { return Ok(false) };
    ensure!(status.state != Some(ScheduleState::Suspended), "it was suspended");
    // A schedule without a revision cannot run.
    if status.revision.is_empty() || status.groups == Some(0) {
        bail!("{}", status.error);
    }
    let mut is_done = true;
    for step in &status.steps {
        let is_wanted =
            claims.is_empty() || claims.iter().any(|claim| step.claims.contains_key(claim));
        if step.work != Work::Claims || !is_wanted {
            continue;
        }
        // A run clears these times, so the error is not an old one.
        if step.retry_time.is_some() {
            bail!("{}; the schedule keeps trying", step.error);
        }
        is_done = false;
    }
    Ok(is_done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::decode;

    #[test]
    fn selector_and_namespaces_must_both_match() {
        let claim = json!({ "metadata": { "namespace": "shop", "labels": { "app": "pg" } } });
        let rule = |key: &str, operator: &str| {
            let rule = json!({ "key": key, "operator": operator, "values": ["pg"] });
            json!({ "selector": { "matchExpressions": [rule] } })
        };
        for (mut spec, expected) in [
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
            spec["schedule"] = json!("@daily");
            assert_eq!(selects(&decode(spec.clone()), &decode(claim.clone())), expected, "{spec}");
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
                "spec": { "schedule": "@daily", "target": "nas" },
                "status": { "runNow": served, "revision": revision, "steps": steps },
            });
            assert_eq!(
                is_done(&decode(schedule.clone()), &["shop/data".into()]).ok(),
                expected,
                "{schedule}"
            );
        }
    }
}
