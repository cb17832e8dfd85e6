#![allow(clippy::unwrap_used)]

use super::*;
use crate::testing::parse;
use client::backup::HOST_VARIABLE;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use resources::BackupTarget;
use serde_json::{Value, json};

#[test]
fn result_is_found_among_progress_and_warnings() {
    let log = "backup: 1 MiB of 2 MiB\n[{\"id\":\"ab\"}]\n[warning]\n7\n";
    assert_eq!(last_json(log), Some(json!([{ "id": "ab" }])));
    assert_eq!(last_json("holdfast: denied\n"), None);
}

#[test]
fn old_job_whose_pod_was_evicted_has_not_failed() {
    let now = "2026-01-01T12:00:00Z".parse().unwrap();
    let job = parse(json!({ "metadata": { "creationTimestamp": "2026-01-01T09:00:00Z" } }));
    let pending = |since: &str| {
        let condition = json!({ "type": "PodScheduled", "message": "no node fits" });
        json!({
            "metadata": { "creationTimestamp": format!("2026-01-01T{since}:00Z") },
            "status": { "conditions": [condition] },
        })
    };
    let quota = [parse(json!({ "message": "exceeded quota" }))];
    for (pod, refusals, expected) in [
        (Value::Null, &[][..], None),
        (pending("11:59"), &[], None),
        (pending("11:00"), &[], Some("no node fits")),
        (Value::Null, &quota, Some("exceeded quota")),
    ] {
        let pod: Option<Pod> = parse(pod);
        assert_eq!(
            why_not_started(&job, pod.as_ref(), refusals, now).as_deref(),
            expected,
            "{pod:?}"
        );
    }
}

#[test]
fn mover_is_called_killed_only_if_its_end_is_known() {
    let container = json!({ "state": { "terminated": { "exitCode": 137 } } });
    let killed: Pod = parse(json!({ "status": { "containerStatuses": [container] } }));
    for (pod, expected) in [(Some(&killed), "was killed"), (None, "log is gone")] {
        let message = failure(&Job::default(), pod, &BackupTarget::default()).to_string();
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn mover_prefers_the_nodes_with_most_of_its_data() {
    let [one, two, three] = ["one", "two", "three"].map(String::from);
    let target = BackupTarget::default();
    let task = Task::new("backup", "", &target);
    let task = task.near([&one, &two], 1 << 40).near([&two, &three], 1 << 20);
    let pod = task.job(PodTemplateSpec::default(), Vec::new()).spec.unwrap().template;
    let affinity = pod.spec.unwrap().affinity.unwrap().node_affinity.unwrap();
    let mut weights = Vec::new();
    for term in affinity.preferred_during_scheduling_ignored_during_execution.unwrap() {
        let node = term.preference.match_fields.unwrap().remove(0).values.unwrap().remove(0);
        weights.push((node, term.weight));
    }
    assert_eq!(weights, [(one, 99), (three, 1), (two, 100)]);
}

#[test]
fn pod_gets_its_target_and_learns_where_it_runs() {
    let nfs = json!({ "server": "nas", "path": "/backups" });
    let spec = json!({ "secretName": "key", "directory": { "nfs": nfs } });
    let target = BackupTarget::new("share", parse(spec));
    let task = Task::new("list", "", &target);
    let container = json!({ "name": "mover", "env": [{ "name": "KEPT" }] });
    let job =
        task.job(parse(json!({ "spec": { "containers": [container] } })), vec!["list".into()]);
    let node_name = json!({ "fieldRef": { "fieldPath": "spec.nodeName" } });
    let expected = json!({
        "containers": [{
            "name": "mover",
            "args": ["list", "--target=/target", "--s3-credentials=/secret", "--json"],
            "env": [{ "name": "KEPT" }, { "name": HOST_VARIABLE, "valueFrom": node_name }],
            "volumeMounts": [{ "name": "target", "mountPath": "/target" }],
        }],
        "volumes": [
            { "name": "certificate", "secret": { "secretName": task.name, "optional": true } },
            { "name": "secret", "secret": { "secretName": "key", "optional": true } },
            { "name": "target", "nfs": nfs },
        ],
    });
    assert_eq!(json!(job.spec.unwrap().template.spec), expected);
}

#[test]
fn deadline_leaves_time_to_read_a_terabyte_slowly() {
    for (limit, mib_per_second) in [(None, 10), (Some(1 << 20), 1)] {
        let target = BackupTarget::default();
        let task = Task::new("backup", "", &target).reading(1 << 40, limit);
        let job = task.job(PodTemplateSpec::default(), Vec::new());
        assert!(job.spec.unwrap().active_deadline_seconds > Some((1 << 20) / mib_per_second));
    }
}

#[test]
fn namespace_that_has_its_share_of_jobs_delays_no_other() {
    let target = BackupTarget::default();
    let task = |verb, tenant| Task::new(verb, "", &target).on_behalf_of(Some(tenant));
    let running = task("lookup", "busy").job(PodTemplateSpec::default(), Vec::new());
    let mut jobs = vec![running; MAX_PER_TENANT];
    assert!(!has_turn(&task("lookup", "busy"), 8, jobs.iter()));
    assert!(has_turn(&task("restore", "busy"), 8, jobs.iter()));
    assert!(has_turn(&task("lookup", "other"), 8, jobs.iter()));
    assert!(!has_turn(&task("lookup", "other"), MAX_PER_TENANT, jobs.iter()));
    jobs[0].status = parse(json!({ "conditions": [{ "type": "Failed", "status": "True" }] }));
    assert!(has_turn(&task("lookup", "busy"), 8, jobs.iter()));
}
