//! Keeps the engine's members in line with the replicas recorded in Raft (R27).

use super::links;
use crate::api::MemberSpec;
use crate::core::{Bus, Event};

/// Adds new replicas, refreshes addresses and liveness, and stops resyncing replicas that were
/// removed. ISR membership is not changed here (R4).
pub fn update(bus: &mut impl Bus, specs: Vec<MemberSpec>) {
    for index in 0..bus.members().len() {
        let removed = specs.iter().all(|spec| spec.replica != bus.member(index).spec.replica);
        bus.set_removed(index, removed);
        if removed && !bus.member(index).is_required() {
            bus.raise(Event::TargetUnavailable(index));
            bus.drop_link(index);
            bus.forget(index);
        }
    }
    for spec in specs {
        if let Some(index) = bus.index_of(spec.replica) {
            let known = &bus.member(index).spec;
            let moved = known.address != spec.address;
            let back = known.node_down && !spec.node_down;
            bus.refresh(index, spec);
            if moved && bus.member(index).link_id().is_some() {
                bus.fail_link(index, "the replica's address changed");
            }
            if back {
                links::reconnect_now(bus, index);
            }
        } else if let Some(index) = bus.add_member(spec) {
            bus.raise(Event::MemberAdded(index));
        }
    }
}
