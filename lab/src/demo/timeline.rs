//! The timeline of a failover, split into phases so that Holdfast's share of the outage can be
//! reported separately from that of Kubernetes and of the application.

use crate::clock::seconds_between;
use serde::Serialize;
use std::collections::BTreeMap;
use types::Instant;

/// How long throughput is measured once both replicas are in sync again.
pub(crate) const LOAD_TIME_AFTER_RESYNC: core::time::Duration = core::time::Duration::from_secs(3);

/// When the node was reconnected, when its resync began, and when its replica was in sync.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Healed {
    pub(crate) at: Instant,
    pub(crate) resyncing: Instant,
    pub(crate) in_sync: Instant,
}

/// When each step of a failover was observed to complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeline {
    /// The node was cut off the network.
    pub cut: Instant,
    /// Raft committed that the node is down.
    pub detected: Instant,
    /// Raft committed the volume's new epoch.
    pub fenced: Instant,
    /// A surviving replica refuses the old epoch.
    pub sealed: Instant,
    /// Kubernetes bound the replacement pod to a node. `None` in the demo without Kubernetes.
    pub scheduled: Option<Instant>,
    /// Raft committed the volume's attachment on the new node.
    pub attached: Instant,
    /// `NodeStageVolume` mounted the filesystem on the new node.
    pub staged: Instant,
    /// `NodePublishVolume` bind-mounted it for the pod.
    pub mounted: Instant,
    /// The new PostgreSQL server started.
    pub started: Instant,
    /// The server had replayed its WAL and accepted a connection.
    pub recovered: Instant,
    /// The server acknowledged the ledger client's first commit.
    pub first_commit: Instant,
}

/// The component that a phase's time is attributed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Component {
    /// Detecting the failure, fencing, attaching and mounting.
    Holdfast,
    /// Replacing the pod and starting its container.
    Kubernetes,
    /// PostgreSQL's crash recovery and first commit.
    Application,
}

impl Component {
    /// The name in the summary table and the chart.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Holdfast => "Holdfast",
            Self::Kubernetes => "Kubernetes",
            Self::Application => "PostgreSQL",
        }
    }
}

/// One step of a failover.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Phase {
    /// The state in which the phase ends, such as `detected`.
    pub milestone: &'static str,
    /// The work done during the phase, such as `detect`.
    pub step: &'static str,
    /// The component that does the work.
    pub component: Component,
    /// End of the phase, in seconds after the cut.
    pub at: f64,
    /// Duration of the phase, in seconds.
    pub seconds: f64,
}

/// One component's share of a failover.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Share {
    /// The subtotal, in seconds.
    pub seconds: f64,
    /// The duration of each [`Phase::step`], in seconds.
    pub steps: BTreeMap<&'static str, f64>,
}

impl Timeline {
    /// Whether the steps happened in the order that safety requires (R7): fence and seal before
    /// the attach, and the attach before the first commit.
    ///
    /// Times from different observers are not compared with each other, except against the first
    /// commit, because on a busy machine one observer can lag behind another.
    #[must_use]
    pub fn is_in_order(&self) -> bool {
        let raft = [self.detected, self.fenced, self.sealed, self.attached, self.first_commit];
        let pod = [self.cut, self.staged, self.mounted, self.recovered, self.first_commit];
        self.cut < self.detected && raft.is_sorted() && pod.is_sorted()
    }

    /// The phases in order. Their durations add up to the time from the cut to the first commit.
    #[must_use]
    pub fn phases(&self) -> Vec<Phase> {
        use Component::{Application, Holdfast, Kubernetes};
        let (start, starter) = match self.scheduled {
            Some(_) => ("container_start", Kubernetes),
            None => ("process_start", Application),
        };
        let steps = [
            ("detected", "detect", Holdfast, Some(self.detected)),
            ("fenced", "fence", Holdfast, Some(self.fenced)),
            ("sealed", "seal", Holdfast, Some(self.sealed)),
            ("scheduled", "pod_replacement", Kubernetes, self.scheduled),
            ("attached", "attach", Holdfast, Some(self.attached)),
            ("staged", "mount", Holdfast, Some(self.staged)),
            ("mounted", "bind_mount", Holdfast, Some(self.mounted)),
            ("started", start, starter, Some(self.started)),
            ("recovered", "wal_replay", Application, Some(self.recovered)),
            ("first_commit", "first_commit", Application, Some(self.first_commit)),
        ];
        // An observation can be late but never early, so no phase ends after the next one.
        let mut latest = f64::INFINITY;
        let mut phases = Vec::new();
        for (milestone, step, component, end) in steps.into_iter().rev() {
            let Some(end) = end else { continue };
            latest = latest.min(seconds_between(self.cut, end));
            phases.push(Phase { milestone, step, component, at: latest, seconds: 0.0 });
        }
        phases.reverse();
        let mut previous = 0.0;
        for phase in &mut phases {
            phase.seconds = phase.at - previous;
            previous = phase.at;
        }
        phases
    }
}

/// Sums up `phases` by component. A component without a phase is left out.
#[must_use]
pub fn shares(phases: &[Phase]) -> BTreeMap<Component, Share> {
    let mut shares = BTreeMap::<Component, Share>::new();
    for phase in phases {
        let share = shares.entry(phase.component).or_default();
        share.seconds += phase.seconds;
        share.steps.insert(phase.step, phase.seconds);
    }
    shares
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The instant `ms` milliseconds after the cut of [`sample`].
    pub(in crate::demo) fn at(ms: u64) -> Instant {
        Instant(1_000_000_000_000 + ms * 1_000_000)
    }

    /// A failover on Kubernetes, on a machine where WAL replay is slow.
    pub(in crate::demo) fn sample() -> Timeline {
        Timeline {
            cut: at(0),
            detected: at(3000),
            fenced: at(3010),
            sealed: at(3200),
            scheduled: Some(at(3500)),
            attached: at(4000),
            staged: at(4250),
            mounted: at(4300),
            started: at(5000),
            recovered: at(12_800),
            first_commit: at(12_880),
        }
    }

    fn subtotals(timeline: &Timeline) -> Vec<String> {
        let line = |(component, share): (Component, Share)| {
            format!("{} {:.2}", component.label(), share.seconds)
        };
        shares(&timeline.phases()).into_iter().map(line).collect()
    }

    #[test]
    fn outage_is_split_by_component() {
        assert_eq!(subtotals(&sample()), ["Holdfast 4.00", "Kubernetes 1.00", "PostgreSQL 7.88"]);
        let without_kubernetes = Timeline { scheduled: None, ..sample() };
        assert_eq!(subtotals(&without_kubernetes), ["Holdfast 4.30", "PostgreSQL 8.58"]);
    }

    #[test]
    fn late_observation_is_in_order_and_gives_no_negative_duration() {
        let timeline = Timeline { scheduled: Some(at(4100)), attached: at(4280), ..sample() };
        assert!(timeline.is_in_order());
        assert!(timeline.phases().iter().all(|phase| phase.seconds >= 0.0));
    }

    #[test]
    fn attach_before_seal_is_out_of_order() {
        assert!(!Timeline { attached: at(3100), ..sample() }.is_in_order());
    }
}
