//! The step that a move takes in each [`Phase`].
//!
//! A step looks only at the objects that were just read, so it may be interrupted anywhere, and repeated on
//! another machine. Two rules keep the data:
//!
//! - The claim leaves the old volume only after a copy that ran wholly while the hold was in effect and no
//!   pod was running. Whenever that is in doubt, the copying pod is deleted, and its result with it.
//! - The old volume is given up only while the claim is bound to the new one. A new volume that the
//!   application may have used is never given up.

use super::copier::{self, State, Task};
use super::patch::{Metadata, Patch};
use super::record::Record;
use super::seen::Seen;
use super::{claims, exchange, hold, pods};
use crate::connection::kubectl::Kubectl;
use crate::provisioning::last_warning;
use anyhow::Result;
use health::kubernetes::{node_name, volume_name};
use health::moves::{ANNOTATION, Phase};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim as Claim, Pod};
use resources::meta::{self, annotation};
use std::time::{Duration, Instant};

/// After this many interrupted copying pods, one command cancels the move.
const MAX_INTERRUPTIONS: u32 = 5;
/// How long a stopped application waits for a copying pod that does not run or answer, as on a node that is down.
const COPIER_TIMEOUT: Duration = Duration::from_secs(300);

/// What follows a step.
pub enum Next {
    /// Something was changed, and the next step can be taken at once.
    Continue,
    /// Kubernetes or the copying pod has to act, as this text says.
    Wait(String),
}

/// Takes the steps of one move. Its fields may be forgotten at any time, which only repeats work.
pub struct Mover<'k> {
    kubectl: &'k Kubectl,
    /// This command has seen the hold in effect, and has watched the pods since.
    is_held: bool,
    /// The UID of the copying pod that was told of the stop.
    told: Option<String>,
    interruptions: u32,
    /// When the pods were stopped, or the copying pod has last answered since.
    last_answer: Instant,
}

impl<'k> Mover<'k> {
    pub fn new(kubectl: &'k Kubectl) -> Self {
        Self { kubectl, is_held: false, told: None, interruptions: 0, last_answer: Instant::now() }
    }

    /// Reads the objects for the next step. Returns `None` if the move has ended.
    pub async fn observe(&mut self, known: &Record) -> Result<Option<Seen>> {
        // A pod can come and go while the pods cannot be read.
        Seen::read(self.kubectl, known).await.inspect_err(|_| self.is_held = false)
    }

    pub async fn step(&mut self, seen: &Seen) -> Result<Next> {
        if self.update_notice(seen)? {
            return Ok(Next::Continue);
        }
        match (seen.record.status.phase, seen.original()) {
            (Phase::Copying | Phase::Stopping | Phase::Completing, None) => {
                self.fail(seen, "the claim was deleted")
            }
            (Phase::Copying, Some(claim)) => self.copy(seen, claim).await,
            (Phase::Stopping, Some(_)) => self.stop(seen).await,
            (Phase::Completing, Some(claim)) => self.complete(seen, claim).await,
            (Phase::Exchanging, _) => self.exchange(seen).await,
            (Phase::Starting, _) => self.start(seen).await,
            (Phase::Moved, _) => Ok(Next::Continue),
            (Phase::Finishing, _) => self.finish(seen),
            (Phase::Reverting, _) => self.revert(seen).await,
            (Phase::Cancelling, _) => self.cancel(seen).await,
        }
    }

    /// Shows the state on the claim. Returns whether that has changed the claim.
    fn update_notice(&self, seen: &Seen) -> Result<bool> {
        let Some(claim) = &seen.claim else { return Ok(false) };
        let notice = seen.record.notice();
        if annotation(claim, ANNOTATION) == notice.as_deref() {
            return Ok(false);
        }
        let metadata =
            Metadata { annotations: [(ANNOTATION, notice)].into(), ..Default::default() };
        let patch = Patch::<()> { metadata, spec: None };
        self.kubectl
            .namespaced::<Claim>(meta::namespace(claim))
            .patch(meta::name(claim), &patch)?;
        Ok(true)
    }

    fn enter(&self, record: &Record, phase: Phase) -> Result<Next> {
        record.save(self.kubectl, phase)?;
        Ok(Next::Continue)
    }

    fn fail(&self, seen: &Seen, reason: &str) -> Result<Next> {
        let mut record = seen.record.clone();
        record.details.failure = Some(reason.to_owned());
        // Once the exchange was prepared, another command may have deleted the claim for it.
        let is_prepared = record.details.exchange.is_some();
        self.enter(&record, if is_prepared { Phase::Reverting } else { Phase::Cancelling })
    }

    async fn copy(&mut self, seen: &Seen, claim: &Claim) -> Result<Next> {
        if seen.temporary.is_none() {
            self.kubectl.query_create(&claims::temporary(&seen.record, claim)).await?;
            return Ok(Next::Continue);
        }
        let node = pods::node(&seen.pods);
        let Some(pod) = &seen.copier else {
            let is_taken = claims::is_exclusive(claim) && !seen.writers().is_empty();
            let task = if is_taken { Task::Provision } else { Task::Copy };
            self.kubectl.query_create(&copier::pod(&seen.record, claim, task, node)).await?;
            return Ok(Next::Continue);
        };
        // The application has moved, and cannot mount its volume while the copying pod has it.
        if !claims::is_shared(claim)
            && node.is_some_and(|node| ![node, ""].contains(&node_name(pod)))
        {
            pods::delete(self.kubectl, pod)?;
            return Ok(Next::Wait(pods::stopping(pod)));
        }
        match State::of(pod) {
            State::Running => {
                let line = copier::last_line(self.kubectl, pod).await?;
                if line != copier::READY {
                    return Ok(Next::Wait(line));
                }
            }
            State::Provisioned => {}
            state => return self.await_copier(seen, pod, state).await,
        }
        match seen.writers().into_iter().find_map(pods::why_irreplaceable) {
            Some(reason) => Ok(Next::Wait(reason)),
            None => self.enter(&seen.record, Phase::Stopping),
        }
    }

    /// Handles a copying pod in a state that is of no use to the present phase.
    async fn await_copier(&mut self, seen: &Seen, pod: &Pod, state: State) -> Result<Next> {
        match state {
            State::Failed(reason) => self.fail(seen, &reason),
            State::Interrupted(reason) if self.interruptions == MAX_INTERRUPTIONS => {
                self.fail(seen, &format!("the copying pod keeps ending ({reason})"))
            }
            State::Interrupted(reason) => {
                pods::delete(self.kubectl, pod)?;
                self.interruptions += 1;
                Ok(Next::Wait(format!("starting again, because the copying pod ended ({reason})")))
            }
            State::Provisioned | State::Done | State::Deleting => {
                pods::delete(self.kubectl, pod)?;
                Ok(Next::Wait(pods::stopping(pod)))
            }
            State::Starting | State::Running => {
                let unbound = seen.temporary.as_ref().filter(|claim| volume_name(claim).is_empty());
                if let Some(claim) = unbound
                    && let Some(warning) = last_warning(self.kubectl, claim).await
                {
                    return Ok(Next::Wait(format!(
                        "waiting for the new volume ({warning}); to give up, interrupt this command and run it with --undo"
                    )));
                }
                Ok(Next::Wait(pods::delay(self.kubectl, pod).await))
            }
        }
    }

    async fn stop(&mut self, seen: &Seen) -> Result<Next> {
        match self.hold_and_stop(seen).await? {
            Some(next) => Ok(next),
            None => {
                self.last_answer = Instant::now();
                self.enter(&seen.record, Phase::Completing)
            }
        }
    }

    /// Returns `None` once the hold is in effect, and no pod that was created before it is left.
    async fn hold_and_stop(&mut self, seen: &Seen) -> Result<Option<Next>> {
        if self.is_held {
            return Ok(pods::stop(self.kubectl, &seen.writers())?.map(Next::Wait));
        }
        let awaited = hold::impose(self.kubectl, &seen.record).await?;
        self.is_held = awaited.is_none();
        // The pods must be listed again.
        Ok(Some(awaited.map_or(Next::Continue, Next::Wait)))
    }

    async fn complete(&mut self, seen: &Seen, claim: &Claim) -> Result<Next> {
        if !self.is_application_stopped(seen) {
            return self.stop_again(seen).await;
        }
        if self.last_answer.elapsed() > COPIER_TIMEOUT {
            return self.fail(seen, &format!("the copying pod has not run for {COPIER_TIMEOUT:?}"));
        }
        if seen.temporary.as_ref().is_none_or(|claim| claim.metadata.deletion_timestamp.is_some()) {
            return self.fail(seen, "the temporary claim was deleted");
        }
        let Some(pod) = &seen.copier else {
            self.kubectl.query_create(&copier::pod(&seen.record, claim, Task::Copy, None)).await?;
            return Ok(Next::Continue);
        };
        match State::of(pod) {
            State::Running if self.told != pod.metadata.uid => {
                copier::announce_stop(self.kubectl, pod).await?;
                self.told.clone_from(&pod.metadata.uid);
                Ok(Next::Wait("copying the rest".into()))
            }
            State::Running => {
                let line = copier::last_line(self.kubectl, pod).await?;
                self.last_answer = Instant::now();
                Ok(Next::Wait(line))
            }
            State::Done => {
                let (exchange, last_line) = tokio::join!(
                    exchange::prepare(self.kubectl, seen, claim),
                    copier::last_line(self.kubectl, pod)
                );
                let mut record = seen.record.clone();
                record.details.exchange = Some(exchange?);
                record.details.warning = last_line.ok().filter(|line| line.starts_with("warning:"));
                self.enter(&record, Phase::Exchanging)
            }
            state => self.await_copier(seen, pod, state).await,
        }
    }

    /// Whether no pod can have run since the pods were stopped. While no command watches, a user can remove a
    /// pod's gate, and delete that pod again later.
    fn is_application_stopped(&self, seen: &Seen) -> bool {
        self.is_held && seen.writers().is_empty()
    }

    /// Discards the copying pod, because the application may have written since that was told of the stop.
    async fn stop_again(&mut self, seen: &Seen) -> Result<Next> {
        if let Some(pod) = &seen.copier {
            pods::delete(self.kubectl, pod)?;
        }
        self.is_held = false;
        seen.record.save(self.kubectl, Phase::Stopping)?;
        // Another command may go on at once, and this one must not find itself here again.
        self.is_held = hold::impose(self.kubectl, &seen.record).await?.is_none();
        Ok(Next::Continue)
    }

    async fn exchange(&mut self, seen: &Seen) -> Result<Next> {
        let is_copied = seen.copier.as_ref().is_some_and(|pod| State::of(pod) == State::Done);
        if seen.original().is_some() && !(is_copied && self.is_application_stopped(seen)) {
            return self.stop_again(seen).await;
        }
        match exchange::bind(self.kubectl, seen, &claims::on_new_volume(&seen.record)?).await? {
            Some(awaited) => Ok(Next::Wait(awaited)),
            None => self.enter(&seen.record, Phase::Starting),
        }
    }

    async fn start(&mut self, seen: &Seen) -> Result<Next> {
        // Another command may begin to undo the move meanwhile, which needs the hold again.
        self.is_held = false;
        match hold::lift(self.kubectl, &seen.record).await? {
            Some(awaited) => Ok(Next::Wait(awaited)),
            None => self.enter(&seen.record, Phase::Moved),
        }
    }

    fn finish(&self, seen: &Seen) -> Result<Next> {
        let volumes = seen.record.exchange()?;
        let mut old_policy = None;
        if seen.is_bound_to(&volumes.new_volume) {
            let new_policy = &volumes.new_reclaim_policy;
            exchange::set_reclaim_policy(self.kubectl, &volumes.new_volume, new_policy)?;
            old_policy = Some(&*volumes.old_reclaim_policy);
        }
        seen.record.erase(self.kubectl, old_policy)?;
        Ok(Next::Continue)
    }

    async fn revert(&mut self, seen: &Seen) -> Result<Next> {
        if !seen.is_bound_to(seen.record.old_volume())
            && let Some(next) = self.hold_and_stop(seen).await?
        {
            return Ok(next);
        }
        match exchange::bind(self.kubectl, seen, &claims::on_old_volume(&seen.record)?).await? {
            Some(awaited) => Ok(Next::Wait(awaited)),
            None => self.enter(&seen.record, Phase::Cancelling),
        }
    }

    /// Does not wait for the copying pod, whose node may be down.
    async fn cancel(&self, seen: &Seen) -> Result<Next> {
        let record = &seen.record;
        if let Some(pod) = &seen.copier {
            pods::delete(self.kubectl, pod)?;
        }
        if let Some(awaited) = hold::lift(self.kubectl, record).await? {
            return Ok(Next::Wait(awaited));
        }
        exchange::set_aside_new_volume(self.kubectl, record)?;
        let claims = self.kubectl.namespaced::<Claim>(&record.status.namespace);
        claims.start_deletion(&record.object_name())?;
        let volumes =
            record.details.exchange.as_ref().filter(|_| seen.is_bound_to(record.old_volume()));
        record.erase(self.kubectl, volumes.map(|volumes| &*volumes.old_reclaim_policy))?;
        Ok(Next::Continue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::claim::tests::{claim, record};
    use serde_json::json;

    #[tokio::test]
    async fn pods_are_not_known_to_be_stopped_after_the_api_server_was_unreachable() {
        let seen = Seen {
            record: record(&claim(json!({})), "1Gi"),
            claim: None,
            temporary: None,
            copier: None,
            pods: Vec::new(),
            surveyors: Vec::new(),
        };
        let unreachable = Kubectl::new("false".as_ref(), Vec::new());
        let mut mover = Mover { is_held: true, ..Mover::new(&unreachable) };
        assert!(mover.is_application_stopped(&seen));
        assert!(mover.observe(&seen.record).await.is_err());
        assert!(!mover.is_application_stopped(&seen));
    }
}
