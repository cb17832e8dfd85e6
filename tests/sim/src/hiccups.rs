//! The plan of [`Theme::Hiccups`]: what a lab's hardware does while nothing is broken.

use crate::clock::{MS, SEC, Time};
use crate::plan::{Fault, Kind, Plan, Target, Theme};
use crate::rng::Rng;
use core::ops::Range;

/// Hiccups for `nodes` nodes until `to`, with time to recover between them.
pub(crate) fn plan(nodes: usize, to: Time, rng: &mut Rng) -> Plan {
    let mut faults = Vec::new();
    let mut at = 15 * SEC;
    while at < to {
        let longest = if rng.chance(70) { 15_000 } else { 60_000 };
        let lasts = rng.between(5_000, longest) * MS;
        let shared = rng.chance(50);
        let fault = |kind, lasts| Fault { at, lasts, kind, target: None, when: None };
        match rng.below(7) {
            // A switch reboots, and its ports return one by one.
            0..2 => faults.extend((0..nodes).map(|node| {
                let late = rng.below((lasts / 5).min(5 * SEC));
                fault(Kind::Isolate { node, receives: false, sends: false }, lasts + late)
            })),
            2 => faults.extend((0..nodes).map(|node| {
                fault(Kind::DiskStall { node, shared, all: true }, lasts + rng.below(2 * SEC))
            })),
            3 => faults.push(Fault {
                target: rng.pick(&[Target::AttachedNode, Target::Member, Target::Leader]),
                ..fault(Kind::DiskStall { node: 0, shared, all: false }, lasts)
            }),
            4..6 => faults.extend(latency_spikes(nodes, at..at + lasts, rng)),
            _ => faults.push(fault(
                Kind::Overload { mbit: 100, service: rng.between(1, 100) * MS },
                lasts,
            )),
        }
        at += lasts + rng.between(25, 35) * SEC;
    }
    let none = vec![false; faults.len()];
    Plan { faults, without: none.clone(), begun: none, theme: Theme::Hiccups, ..Plan::default() }
}

/// Someone else's traffic fills the switch's buffers again and again. No connection breaks, but flow control
/// gives up on its markers each time.
fn latency_spikes(nodes: usize, during: Range<Time>, rng: &mut Rng) -> Vec<Fault> {
    let mut faults = Vec::new();
    for at in during.step_by(2 * SEC as usize) {
        let by = rng.between(60, 200) * MS;
        for a in 0..nodes {
            for b in 0..a {
                let kind = Kind::Slow { a, b, by };
                faults.push(Fault { at, lasts: 500 * MS, kind, target: None, when: None });
            }
        }
    }
    faults
}
