//! Makes `kubectl drain` wait while the cluster needs the node
//! (docs/internals/decisions/upgrades.md).
//!
//! Each node has a guard pod, which a drain has to evict and which a PodDisruptionBudget protects.
//! The API server first asks this webhook. It either refuses and says why, or records the drain and
//! deletes the pod. If the API server gets no answer, the budget refuses while the pod is ready.

mod leader;
mod record;

use crate::review::{Reply, Request, Review};
use axum::Json;
use axum::extract::State;
use client::Client;
use core::time::Duration;
use health::Observer;
use health::maintenance::{Decision, may_stop};
use k8s::{CallError, Guards, Published, Versioned, View};
use k8s_openapi::api::policy::v1::Eviction;
use k8s_openapi::jiff::Timestamp;
use kube::core::Status;
use record::{Answer, Record};
use tokio::sync::watch;
use tokio::time::sleep;

/// The interval between checks that every node has its guard.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// An older view of the cluster does not show that a leader responds.
const MAX_VIEW_AGE: Duration = Duration::from_secs(5);

/// Maintains the guard pods, and decides about their eviction.
#[derive(Clone)]
pub struct Drains {
    seen: watch::Receiver<Published>,
    cluster: Client,
    namespace: String,
}

impl Drains {
    /// Uses the state that is published to `seen`, and the guards in `namespace`.
    pub fn new(seen: watch::Receiver<Published>, cluster: Client, namespace: String) -> Self {
        Self { seen, cluster, namespace }
    }

    fn guards(&self) -> Guards {
        Guards::new(self.seen.borrow().kubernetes.clone(), self.namespace.clone())
    }

    /// Keeps a guard on every member until it is drained. Never returns.
    pub async fn maintain_guards(self) {
        loop {
            let view = self.seen.borrow().view.clone();
            if let Some((at, view)) = view
                && at.elapsed() < MAX_VIEW_AGE
                && let Err(error) = self.reconcile(&view).await
            {
                tracing::warn!(?error, "cannot maintain the guard pods; drains may not wait");
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn reconcile(&self, view: &View) -> Result<(), CallError> {
        let guards = self.guards();
        let is_member = |name: &String| view.cluster.nodes.iter().any(|node| node.name == *name);

        let (mut record, stored) = read_record(&guards).await?;
        record.drained.retain(is_member);
        record.guarded.retain(is_member);
        record.unchecked_since = None;
        write_changes(&guards, &record, stored).await?;

        let template = guards.template().await?;
        let existing = guards.list_and_protect(&template).await?;
        // A drain is recorded before its guard is deleted, so the record must be newer than the list.
        let (mut record, stored) = read_record(&guards).await?;
        for guard in &existing {
            // A drain may be waiting for the guard of a cordoned node, so that one stays.
            if !is_member(&guard.node)
                || (guard.is_outdated && guards.is_schedulable(&guard.node).await?)
            {
                guards.delete(guard).await?;
                record.guarded.remove(&guard.node);
            } else {
                record.guarded.insert(guard.node.clone());
            }
        }
        let mut unguarded = Vec::new();
        for node in &view.cluster.nodes {
            let has_guard = existing.iter().any(|guard| guard.node == node.name);
            if !has_guard
                && let Some(is_cordoned) = guards.is_cordoned(&node.name).await?
                && record.record_missing_guard(&node.name, is_cordoned)
            {
                unguarded.push(&node.name);
            }
        }
        if write_changes(&guards, &record, stored).await? {
            for node in unguarded {
                guards.create(&template, node).await?;
            }
        }
        Ok(())
    }

    async fn may_stop(&self, node: &str, record: &Record) -> Decision {
        let seen = Observer::new(self.cluster.clone()).observe().await;
        let decision = may_stop(&seen, node, &record.drained);
        if decision != Decision::Unknown {
            return decision;
        }
        let view = self.seen.borrow().view.clone();
        let members = view.as_ref().map_or(&seen.cluster.nodes, |(_, view)| &view.cluster.nodes);
        match leader::sign_of_life(&seen, members).await {
            Some(sign) => {
                Decision::Wait(format!("Holdfast's leader did not answer in time, but {sign}"))
            }
            None => Decision::Unknown,
        }
    }

    async fn decide(&self, request: &Request) -> Result<Answer, CallError> {
        let guards = self.guards();
        let Some(guard) = guards.find(&request.name).await? else { return Ok(Answer::Allow(None)) };
        // The order matters. A node that is missing from the record has been uncordoned before the
        // cluster is observed, and the write fails if another drain was allowed since the read.
        let (mut record, stored) = read_record(&guards).await?;
        let decision = self.may_stop(&guard.node, &record).await;
        let answer = record.apply(&guard.node, decision, Timestamp::now().as_second());
        if is_dry_run(request) {
            return Ok(answer);
        }
        let is_current = write_changes(&guards, &record, stored).await?;
        if let Answer::Allow(_) = answer {
            if !is_current {
                return Ok(Answer::Refuse("another drain was decided at the same time".to_owned()));
            }
            tracing::info!(guard.node, "allowing a drain");
            guards.delete(&guard).await?;
        }
        Ok(answer)
    }
}

/// The record without the nodes that have been uncordoned, and the record as it is stored.
async fn read_record(guards: &Guards) -> Result<(Record, Versioned), CallError> {
    let stored = guards.read_record().await?;
    let mut record = Record::parse(&stored.text);
    for node in record.drained.clone() {
        if guards.is_schedulable(&node).await? {
            record.drained.remove(&node);
        }
    }
    Ok((record, stored))
}

/// Writes `record` if it differs from `stored`. Returns false if another controller has written first.
async fn write_changes(
    guards: &Guards,
    record: &Record,
    stored: Versioned,
) -> Result<bool, CallError> {
    if *record == Record::parse(&stored.text) {
        return Ok(true);
    }
    guards.write_record(&Versioned { text: record.to_text(), ..stored }).await
}

/// Answers the AdmissionReview for the eviction of a guard.
pub async fn review_eviction(
    State(drains): State<Drains>,
    Json(Review { request }): Json<Review>,
) -> Reply {
    let answer = drains.decide(&request).await;
    let answer =
        answer.unwrap_or_else(|error| Answer::Refuse(format!("an API call failed: {error}")));
    match answer {
        // A real eviction finds the guard deleted. In a dry run it would meet the guard's budget instead.
        Answer::Allow(_) if is_dry_run(&request) => {
            request.deny(Status::failure("the drain would be allowed", "NotFound").with_code(404))
        }
        Answer::Allow(warning) => request.allow(warning),
        Answer::Refuse(reason) => {
            let message = format!(
                "the drain waits because {reason}. `holdfast status` shows what is missing. \
                 To drain anyway, run `kubectl delete pod -n {} {}`",
                drains.namespace, request.name
            );
            // Clients retry an eviction only after this code.
            request.deny(Status::failure(&message, "TooManyRequests").with_code(429))
        }
    }
}

/// Allows the creation of a guard. The API server creates none unless it gets this answer, so no
/// guard blocks a cluster in which it cannot reach the webhook.
pub async fn review_creation(Json(Review { request }): Json<Review>) -> Reply {
    request.allow(None)
}

/// A dry run may be requested for the call, or in the eviction's own options.
fn is_dry_run(request: &Request) -> bool {
    let eviction = request.object.decode::<Eviction>();
    let modes = eviction.and_then(|eviction| eviction.delete_options?.dry_run);
    request.dry_run || modes.is_some_and(|modes| !modes.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn dry_run_is_found_in_the_request_and_in_the_eviction() -> serde_json::Result<()> {
        for (dry_run, options, expected) in [
            (false, json!(null), false),
            (false, json!({ "dryRun": [] }), false),
            (false, json!({ "dryRun": ["All"] }), true),
            (true, json!(null), true),
        ] {
            let eviction = json!({ "metadata": { "name": "guard" }, "deleteOptions": options });
            let request = json!({ "uid": "u", "dryRun": dry_run, "object": eviction }).to_string();
            assert_eq!(is_dry_run(&serde_json::from_str(&request)?), expected, "{request}");
        }
        Ok(())
    }
}
