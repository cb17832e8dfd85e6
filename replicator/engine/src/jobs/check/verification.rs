//! Finds the regions in which an in-sync member has unverified blocks, so that they are checked without
//! waiting for the scrub (docs/internals/decisions/repair.md).

use crate::core::{Answer, Core, Mask, Outcome, Purpose, Unverified};
use std::collections::{BTreeMap, BTreeSet};
use types::REGION;
use wire::{Reply, Request};

#[derive(Default)]
pub(super) struct Verification {
    /// By member, the pages of its list that have arrived.
    listing: BTreeMap<usize, BTreeSet<u32>>,
    /// The search continues here, so that a region whose check keeps failing delays no other.
    next: u32,
}

impl Verification {
    /// Asks for the lists that are missing.
    pub fn list(&mut self, core: &mut Core, members: Mask) {
        for member in members.iter() {
            let is_unlisted = matches!(core.member(member).unverified, Unverified::Unlisted);
            if is_unlisted && !self.listing.contains_key(&member) {
                self.listing.insert(member, BTreeSet::new());
                core.send_to(member, Purpose::Unverified, Request::Unverified { first: 0 });
            }
        }
    }

    pub fn listed(&mut self, core: &mut Core, answer: Answer) {
        let Answer { member, request, outcome, .. } = answer;
        let Some(mut all) = self.listing.remove(&member) else { return };
        let Some(Request::Unverified { first }) = request else { return };
        let Outcome::Replied(Reply::Regions { regions, next }) = outcome else { return };
        all.extend(
            regions.into_iter().filter(|region| u64::from(*region) * REGION < core.config().size),
        );
        match next {
            Some(next) if next > first => {
                self.listing.insert(member, all);
                core.send_to(member, Purpose::Unverified, Request::Unverified { first: next });
            }
            _ => core.set_unverified(member, all),
        }
    }

    /// The next region to check, in a cycle.
    pub fn next_region(&mut self, core: &Core) -> Option<u32> {
        let region = first_unverified(core, self.next).or_else(|| first_unverified(core, 0))?;
        self.next = region + 1;
        Some(region)
    }
}

/// The first region from `from` on that an in-sync member has listed as unverified.
fn first_unverified(core: &Core, from: u32) -> Option<u32> {
    let members = core.members().iter().filter(|member| member.may_be_in_sync());
    members.filter_map(|member| member.unverified.first_from(from)).min()
}
