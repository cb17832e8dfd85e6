//! Repeats the steps of a move until it has ended, and says what it waits for.

use super::record::Record;
use super::steps::{Mover, Next};
use super::{hold, pods};
use crate::connection::kubectl::{Forbidden, Kubectl};
use crate::terminal::progress::print_line;
use anyhow::{Result, bail};
use health::kubernetes::has_terminated;
use health::moves::Phase;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The interval between two steps while the application is stopped.
const SHORT_INTERVAL: Duration = Duration::from_millis(200);
const LONG_INTERVAL: Duration = Duration::from_secs(1);
/// An unchanged line is printed again after this time.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);
/// The time for the application's pods to become ready, which may include a database's recovery.
const READY_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs one move.
pub struct Run<'k> {
    kubectl: &'k Kubectl,
    /// The last state that was read. It stays after the move has ended.
    pub record: Record,
    /// The most pods that this command has found ready before it stopped them.
    ready_before: usize,
    /// When this command first saw a pod stopping.
    stopped_at: Option<Instant>,
    last_line: Option<(String, Instant)>,
}

impl<'k> Run<'k> {
    pub fn new(kubectl: &'k Kubectl, record: Record) -> Self {
        Self { kubectl, record, ready_before: 0, stopped_at: None, last_line: None }
    }

    /// Returns when the move is in the phase `Moved`, or is no longer recorded. Only missing permissions
    /// end it earlier: after any other error the step is repeated, because the application may be waiting.
    pub async fn complete(&mut self) -> Result<()> {
        let mut mover = Mover::new(self.kubectl);
        loop {
            match self.step(&mut mover).await {
                Ok(None) => return Ok(()),
                Ok(Some(Next::Continue)) => {}
                Ok(Some(Next::Wait(awaited))) => {
                    self.say(&awaited);
                    let is_urgent = self.record.status.phase.holds_pods();
                    sleep(if is_urgent { SHORT_INTERVAL } else { LONG_INTERVAL }).await;
                }
                Err(error) if error.is::<Forbidden>() => return Err(error),
                Err(error) => {
                    self.say(&format!("trying again after an error: {error:#}"));
                    sleep(LONG_INTERVAL).await;
                }
            }
        }
    }

    async fn step(&mut self, mover: &mut Mover<'_>) -> Result<Option<Next>> {
        let Some(seen) = mover.observe(&self.record).await? else { return self.clean_up().await };
        self.record = seen.record.clone();
        let phase = self.record.status.phase;
        if phase == Phase::Moved {
            return self.clean_up().await;
        }
        if matches!(phase, Phase::Stopping | Phase::Reverting) {
            let ready = seen.pods.iter().filter(|pod| pods::is_ready(pod)).count();
            if ready < self.ready_before {
                self.stopped_at.get_or_insert_with(Instant::now);
            }
            self.ready_before = self.ready_before.max(ready);
        }
        mover.step(&seen).await.map(Some)
    }

    /// Removes the move's objects once more, because a command that was overtaken by another may have created
    /// them again. Returns `None` when that is done.
    async fn clean_up(&self) -> Result<Option<Next>> {
        let namespace = &self.record.status.namespace;
        let name = self.record.object_name();
        self.kubectl.namespaced::<Pod>(namespace).start_deletion(&name)?;
        self.kubectl.namespaced::<PersistentVolumeClaim>(namespace).start_deletion(&name)?;
        Ok(hold::lift(self.kubectl, &self.record).await?.map(Next::Wait))
    }

    /// Waits until the pods that were stopped have been replaced by ready ones, so that the next claim of a
    /// replicated application can follow. Returns the pause, if this command has seen all of it.
    pub async fn await_pods(&mut self) -> Result<Option<Duration>> {
        let claim = self.record.status.full_name();
        let begun = Instant::now();
        loop {
            let all = self.kubectl.namespaced::<Pod>(&self.record.status.namespace);
            let mut pods = pods::of_claim(&all.query_list().await?, &claim);
            pods.retain(|pod| !has_terminated(pod));
            // A pod may have passed the hold just before that was lifted, and have been stored later.
            hold::open_gates(self.kubectl, &self.record, &pods)?;
            // Another command may have stopped them.
            let expected = if self.stopped_at.is_some() { self.ready_before } else { pods.len() };
            if pods.iter().filter(|pod| pods::is_ready(pod)).count() >= expected {
                return Ok(self.stopped_at.map(|stopped_at| stopped_at.elapsed()));
            }
            let awaited = match pods.iter().find(|pod| !pods::is_ready(pod)) {
                Some(pod) => pods::delay(self.kubectl, pod).await,
                None => "waiting for the pods to be created again".to_owned(),
            };
            if begun.elapsed() > READY_TIMEOUT {
                bail!("the pods of claim {claim} are not ready after {READY_TIMEOUT:?}: {awaited}");
            }
            self.say(&awaited);
            sleep(LONG_INTERVAL / 2).await;
        }
    }

    fn say(&mut self, text: &str) {
        let status = &self.record.status;
        // The text may quote a tenant's Event or file name.
        let text = text.replace(char::is_control, " ");
        let line = format!("{}: {:?}: {text}", status.full_name(), status.phase);
        let is_known =
            |(last, at): &(String, Instant)| *last == line && at.elapsed() < REPEAT_INTERVAL;
        if !text.is_empty() && !self.last_line.as_ref().is_some_and(is_known) {
            print_line(&line);
            self.last_line = Some((line, Instant::now()));
        }
    }
}
