//! Reconstructs the timeline of each failover from its events (see `RecordFailoverRequest`).

use crate::api::{Event, EventKind, FailoverStep};
use std::collections::BTreeMap;

/// The steps, in the order in which they happen.
pub const STEPS: [FailoverStep; 7] = [
    FailoverStep::LastHeartbeat,
    FailoverStep::NodeDown,
    FailoverStep::Fenced,
    FailoverStep::Sealed,
    FailoverStep::PodDeleted,
    FailoverStep::Attached,
    FailoverStep::FirstWrite,
];

/// The timeline of one volume's move from a node that went down to another node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failover {
    pub volume_id: String,
    /// The epoch of the fence.
    pub epoch: u64,
    /// For each step: the node that it concerns, and its Unix time in milliseconds by the
    /// reporter's clock.
    steps: BTreeMap<FailoverStep, (u64, u64)>,
}

impl Failover {
    /// The Unix time of a step in milliseconds; `None` if it has not been recorded.
    #[must_use]
    pub fn at(&self, step: FailoverStep) -> Option<u64> {
        self.steps.get(&step).map(|(_, at)| *at)
    }

    /// The time of the first step that is known.
    #[must_use]
    pub fn begun(&self) -> Option<u64> {
        STEPS.into_iter().find_map(|step| self.at(step))
    }

    /// Seconds from [`Self::begun`] to a step; clocks of different nodes may differ.
    #[must_use]
    pub fn seconds(&self, step: FailoverStep) -> Option<f64> {
        Some((self.at(step)? as f64 - self.begun()? as f64) / 1e3)
    }

    /// The node that went down.
    #[must_use]
    pub fn from(&self) -> Option<u64> {
        self.node(&[
            FailoverStep::NodeDown,
            FailoverStep::Fenced,
            FailoverStep::PodDeleted,
            FailoverStep::LastHeartbeat,
        ])
    }

    /// The node whose replica was sealed.
    #[must_use]
    pub fn sealed_by(&self) -> Option<u64> {
        self.node(&[FailoverStep::Sealed])
    }

    /// The node that the volume was attached to next.
    #[must_use]
    pub fn to(&self) -> Option<u64> {
        self.node(&[FailoverStep::Attached, FailoverStep::FirstWrite])
    }

    fn node(&self, steps: &[FailoverStep]) -> Option<u64> {
        steps.iter().find_map(|step| self.steps.get(step)).map(|(node, _)| *node)
    }
}

/// Adds one event to `failovers`; the first report of a step is kept. Returns whether the event was
/// a failover step.
pub fn learn(failovers: &mut Vec<Failover>, event: &Event) -> bool {
    let step =
        STEPS.into_iter().find(|step| event.kind() == EventKind::Failover && event.step() == *step);
    let Some(step) = step else { return false };
    let Ok(at) = event.message.parse() else { return false };
    let same = |failover: &Failover| {
        failover.volume_id == event.volume_id && failover.epoch == event.epoch
    };
    let index = failovers.iter().position(same).unwrap_or_else(|| {
        let volume_id = event.volume_id.clone();
        failovers.push(Failover { volume_id, epoch: event.epoch, steps: BTreeMap::new() });
        failovers.len() - 1
    });
    failovers[index].steps.entry(step).or_insert((event.node, at));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_grouped_by_fence_and_missing_steps_are_omitted() {
        let mut all = Vec::new();
        let kind = EventKind::Failover.into();
        for (step, volume, node, epoch, ms) in [
            (FailoverStep::Unspecified, "a", 1, 2, 1),
            (FailoverStep::LastHeartbeat, "a", 1, 3, 10_000),
            (FailoverStep::NodeDown, "a", 1, 3, 13_020),
            (FailoverStep::NodeDown, "a", 1, 3, 99_000),
            (FailoverStep::NodeDown, "b", 1, 8, 13_020),
            (FailoverStep::Sealed, "a", 2, 3, 13_100),
            (FailoverStep::Attached, "a", 3, 3, 14_000),
            (FailoverStep::NodeDown, "a", 3, 6, 90_000),
        ] {
            let step = step.into();
            let volume_id = volume.into();
            let message = ms.to_string();
            let event = Event { kind, step, volume_id, node, epoch, message, ..Event::default() };
            learn(&mut all, &event);
        }
        let fences: Vec<_> = all.iter().map(|f| (f.volume_id.as_str(), f.epoch)).collect();
        assert_eq!(fences, [("a", 3), ("b", 8), ("a", 6)]);
        let first = &all[0];
        assert_eq!((first.from(), first.sealed_by(), first.to()), (Some(1), Some(2), Some(3)));
        assert_eq!(first.seconds(FailoverStep::NodeDown), Some(3.02), "the first report is kept");
        assert_eq!(first.seconds(FailoverStep::FirstWrite), None);
        assert_eq!(all[1].begun(), Some(13_020));
        let without_time = Event { kind, step: FailoverStep::NodeDown.into(), ..Event::default() };
        assert!(!learn(&mut all, &without_time));
    }
}
