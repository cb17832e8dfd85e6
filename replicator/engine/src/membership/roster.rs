//! The replicas that Raft knows (R27).

use super::links;
use crate::api::MemberSpec;
use crate::core::{Bus, Event};

/// Raft's replicas changed: new ones appear, addresses and liveness are refreshed, and those that
/// are not there any more are not resynced any longer. The ISR is left to its own way (R4).
pub fn update(bus: &mut impl Bus, specs: Vec<MemberSpec>) {
    for index in 0..bus.members().len() {
        let removed = specs.iter().all(|spec| spec.replica != bus.member(index).spec.replica);
        bus.set_removed(index, removed);
        if removed && !bus.member(index).counts() {
            bus.raise(Event::TargetLost(index));
            bus.drop_link(index);
            bus.forget(index);
        }
    }
    for spec in specs {
        if let Some(index) = bus.index_of(spec.replica) {
            let known = &bus.member(index).spec;
            let (moved, back) = (known.address != spec.address, known.lost && !spec.lost);
            bus.refresh(index, spec);
            if moved && bus.member(index).link_id().is_some() {
                bus.lose_link(index, "its address changed");
            }
            if back {
                links::node_is_back(bus, index);
            }
        } else if let Some(index) = bus.add_member(spec) {
            bus.raise(Event::MemberAdded(index));
        }
    }
}
