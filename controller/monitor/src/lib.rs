//! Repeats the diagnosis of `holdfast status` inside the cluster, for the alerts, the Events and the web UI
//! (docs/internals/decisions/monitoring.md).
//!
//! This crate gathers the input of [`health::diagnose`] and publishes its result. It must never assess
//! anything by itself, and nothing that acts on the cluster may depend on it.
#![forbid(unsafe_code)]

mod announcer;
mod installation;
mod listing;
mod messages;
mod report;
#[cfg(test)]
mod tests;

pub use installation::Installation;
pub use report::Report;

use client::Client;
use core::time::Duration;
use health::Observer;
use health::kubernetes::Kubernetes;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::sleep;

/// The pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(10);
/// Nobody waits for a round, so a busy node gets twice as long as from `holdfast status`.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to the latest [`Report`]. Its clones share it.
#[derive(Clone, Default)]
pub struct Monitor {
    latest: watch::Sender<Option<Arc<Report>>>,
}

impl Monitor {
    /// `None` until the first round has ended. Every call of a round has a timeout, which bounds the age.
    #[must_use]
    pub fn latest(&self) -> Option<Arc<Report>> {
        self.latest.borrow().clone()
    }

    /// Diagnoses `cluster`, with Kubernetes' objects if it has an `installation`. Never returns.
    pub async fn run(self, cluster: Client, installation: Option<Installation>) {
        let mut observer = Observer::new(cluster).with_timeout(OBSERVE_TIMEOUT);
        let mut announcer = None;
        let mut suspects = installation::Suspects::default();
        loop {
            let report = Arc::new(match &installation {
                Some(installation) => installation.examine(&mut observer, &mut suspects).await,
                None => Report::new(observer.observe().await, Kubernetes::default()),
            });
            self.latest.send_replace(Some(Arc::clone(&report)));
            if let Some(installation) = &installation {
                installation.announce(&mut announcer, &report).await;
            }
            sleep(INTERVAL).await;
        }
    }
}
