#![allow(clippy::unwrap_used)]

use super::*;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

fn stored<K: DeserializeOwned>(spec: Value, status: Value) -> serde_json::Result<K> {
    serde_json::from_value(json!({ "metadata": { "name": "a" }, "spec": spec, "status": status }))
}

/// After a change, also run `deploy/kubernetes/generate > deploy/kubernetes/holdfast.yaml`.
#[test]
fn file_of_definitions_matches_its_source() {
    let generated = serde_json::to_string_pretty(&definitions()).unwrap() + "\n";
    reference::compare_or_bless("deploy/kubernetes/chart/files/definitions.json", &generated);
}

#[test]
fn objects_of_release_0_3_0_are_decoded() {
    let directory = json!({ "persistentVolumeClaim": { "claimName": "nas" } });
    let spec = json!({ "secretName": "key", "directory": directory });
    let target: BackupTarget = stored(spec.clone(), json!({ "initializedGeneration": 2 })).unwrap();
    assert_eq!(json!(target.spec), spec);
    assert_eq!(target.status.unwrap().initialized_generation, 2);

    let spec = json!({
        "target": "offsite", "schedule": "@daily", "suspend": true, "namespaces": ["shop"],
        "selector": { "matchLabels": { "app": "pg" } }, "bandwidthLimit": "10Mi",
        "retention": { "keepLast": 7, "keepWithin": "30d" },
    });
    let status = json!({
        "revision": "1", "startTime": "2026-01-01T00:00:00.5Z",
        "pending": [], "failed": [], "run": 2, "error": "", "warning": "",
    });
    let schedule: BackupSchedule = stored(spec.clone(), status).unwrap();
    assert_eq!(json!(schedule.spec), spec);
    assert_eq!(schedule.status.unwrap().run, 2);
}

#[test]
fn unknown_state_hides_no_schedule_and_unknown_phase_restarts_no_restore() {
    let spec = json!({ "target": "offsite", "schedule": "@daily" });
    let status = json!({ "state": "Later", "steps": [{ "work": "Later" }], "run": 3 });
    let schedule: BackupSchedule = stored(spec, status).unwrap();
    assert_eq!(schedule.status, Some(ScheduleStatus { run: 3, ..ScheduleStatus::default() }));

    let spec = json!({ "target": "offsite", "claim": "shop/data", "into": "shop/data" });
    assert!(stored::<BackupRestore>(spec.clone(), json!({ "phase": "Done" })).is_ok());
    assert!(stored::<BackupRestore>(spec, json!({ "phase": "Later" })).is_err());
}
