//! The set of members and their replication states. Every change of a [`MemberState`] happens in
//! this file.
//!
//! ```text
//!             set_syncing          set_joining         joined (Raft has committed `Grow`)
//!  OutOfSync ────────────▶ Syncing ───────────▶ Joining ──────▶ InSync
//!      ▲                      │                    │              │ (Raft has committed `Shrink`)
//!      └──────────────────────┴───── set_out ──────┴──────────────┘   a broken member: Failed
//! ```

use super::deferred::Deferred;
use super::links::RECONNECT_BACKOFF;
use super::mask::{MAX_MEMBERS, Mask};
use super::member::{Join, Lacks, Member, MemberState};
use super::recent::RecentChanges;
use super::state::{Core, Proposal};
use super::unverified::Unverified;
use crate::api::{IsrChange, MemberSpec, Output};
use std::collections::BTreeSet;
use types::{InSync, IsrVersion, ReplicaId};

impl Core {
    /// All members, in the order of their indices.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    pub fn member(&self, index: usize) -> &Member {
        &self.members[index]
    }

    pub fn index_of(&self, replica: ReplicaId) -> Option<usize> {
        self.members.iter().position(|member| member.spec.replica == replica)
    }

    pub fn which(&self, predicate: impl Fn(&Member) -> bool) -> Mask {
        Mask::of(&self.members, predicate)
    }

    /// The local member if it is in `among`, otherwise the first one.
    pub fn nearest(&self, among: Mask) -> Option<usize> {
        among.iter().min_by_key(|index| !self.members[*index].is_local())
    }

    /// Records the regions that a member has listed as unverified.
    pub fn set_unverified(&mut self, index: usize, regions: BTreeSet<u32>) {
        self.members[index].unverified = Unverified::Regions(regions);
    }

    pub fn set_verified(&mut self, index: usize, region: u32) {
        self.members[index].unverified.remove(region);
    }

    pub fn set_outrun(&mut self, index: usize, outrun: bool) {
        self.members[index].outrun = outrun;
    }

    pub fn set_met_damage(&mut self, index: usize) {
        self.members[index].met_damage = true;
    }

    pub fn set_caught_up(&mut self, index: usize) {
        self.members[index].caught_up = true;
    }

    // ---- the state in Raft -------------------------------------------------------------------

    pub fn isr_version(&self) -> IsrVersion {
        self.isr_version
    }

    pub fn proposal(&self) -> Option<&Proposal> {
        self.proposal.as_ref()
    }

    /// Whether Raft may have committed a `Grow` for this member without the engine knowing yet.
    pub fn grow_pending(&self, member: &Member) -> bool {
        self.proposal().is_some_and(|proposal| proposal.grows == Some(member.spec.replica))
    }

    /// Proposes `change` to Raft, replacing any pending proposal.
    pub fn propose(&mut self, change: IsrChange) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.emit(Output::Propose { ticket, version: self.isr_version, change: change.clone() });
        let before = self.proposal.take().and_then(|proposal| proposal.grows);
        let grows = match &change {
            IsrChange::Grow { add, .. } => Some(add.replica),
            IsrChange::Shrink(_) => before,
        };
        self.proposal = Some(Proposal { ticket, change, grows });
    }

    /// Ends the pending proposal and records the ISR's current version.
    pub(super) fn clear_proposal(&mut self, version: IsrVersion) {
        self.proposal = None;
        self.isr_version = version;
    }

    /// Records whether Raft has removed the replica (R27).
    pub fn set_removed(&mut self, index: usize, removed: bool) {
        self.members[index].removed = removed;
    }

    /// Updates the member from `spec`, except for ISR membership, which only changes through
    /// proposals (R4).
    pub fn refresh(&mut self, index: usize, spec: MemberSpec) {
        let member = &mut self.members[index];
        // The specification may be older than the replica's join.
        let is_new = spec.is_new && member.spec.is_new;
        member.spec = MemberSpec { in_isr: member.spec.in_isr, is_new, ..spec };
    }

    /// Adds a replica outside the ISR and returns its index, or `None` if the table is full. The
    /// index of a removed member is reused once no request refers to it.
    pub fn add_member(&mut self, spec: MemberSpec) -> Option<usize> {
        let member = Member::new(MemberSpec { in_isr: false, ..spec });
        if let Some(place) = (0..self.members.len()).find(|index| self.is_reusable(*index)) {
            self.members[place] = member;
            return Some(place);
        }
        let place = self.members.len();
        if place >= MAX_MEMBERS {
            return None;
        }
        self.members.push(member);
        Some(place)
    }

    /// Whether the member has been removed, and neither a link nor a request refers to its index.
    fn is_reusable(&self, index: usize) -> bool {
        let member = &self.members[index];
        member.removed
            && matches!(member.state, MemberState::OutOfSync | MemberState::Failed)
            && member.link_id().is_none()
            && !self.in_flight.iter().any(|(_, req)| req.remembers(index))
    }

    // ---- joining and leaving the ISR ---------------------------------------------------------

    /// Starts or continues a resync. The member is no longer marked as stale, because the resync
    /// corrects its data.
    pub fn set_syncing(&mut self, index: usize, lacks: Lacks) {
        self.members[index].state = MemberState::Syncing(lacks);
        self.members[index].stale = false;
        self.members[index].deferred = Deferred::default();
    }

    /// Defers the member's writes to `regions` until its resync [reaches](Self::reach) them.
    /// `regions` is in descending order, and `size` is the volume's size in bytes.
    pub fn defer(&mut self, index: usize, regions: Vec<u32>, size: u64) {
        self.members[index].deferred = Deferred::new(regions, size);
    }

    /// Stops deferring the member's writes to `region`. Returns the chunks that it has missed,
    /// which the resync must copy.
    #[must_use]
    pub fn reach(&mut self, index: usize, region: u32) -> u64 {
        self.members[index].deferred.reach(region)
    }

    pub fn set_joining(&mut self, index: usize, join: Join) {
        self.members[index].state = MemberState::Joining(join);
    }

    /// Aborts a resync. The link is closed, so that none of its requests is still in flight when
    /// the next resync starts.
    pub fn dismiss_target(&mut self, index: usize) {
        self.set_out(index);
        self.close_link(index, RECONNECT_BACKOFF);
    }

    /// Returns a member of the granted ISR to the in-sync state, when an attach starts over.
    pub fn reinstate(&mut self, index: usize) {
        let member = &mut self.members[index];
        if member.spec.in_isr && member.state != MemberState::Failed {
            member.state = MemberState::InSync;
            member.stale = false;
        }
    }

    /// Lets one member stay although it has rebooted, provided that all acknowledged writes had been
    /// flushed (R10, R22). The others must all be stale or unreachable. Unacknowledged writes are
    /// resent to it. Returns whether one may stay.
    pub fn keep_last_member(&mut self) -> bool {
        let alone = self.which(Member::is_required).len() == 1;
        let intact =
            self.which(|m| m.in_sync() && m.stale && !m.broken && (alone || m.only_rebooted));
        let Some(index) = self.nearest(intact) else { return false };
        if !self.is_flushed() {
            return false;
        }
        self.members[index].stale = false;
        self.members[index].boot_unrecorded = true;
        true
    }

    /// Raft has handled this boot id. That settles nothing for a member that has rebooted again since.
    pub fn boot_recorded(&mut self, recorded: InSync) {
        for member in &mut self.members {
            if member.as_in_sync() == recorded {
                member.boot_unrecorded = false;
            }
        }
    }

    pub(super) fn joined(&mut self, index: usize) {
        self.members[index].state = MemberState::InSync;
        self.members[index].met_damage = false;
        self.members[index].spec.is_new = false;
        // Close an era even if nothing is written, so that the next resync need not repeat this one
        // (R19).
        self.eras.mark_dirty();
    }

    /// Raft has added a member that misses writes. It must leave the ISR again before anything is
    /// acknowledged.
    pub(super) fn joined_stale(&mut self, index: usize) {
        self.drop_link(index);
        self.members[index].state = MemberState::InSync;
        self.set_stale(index);
    }

    pub(super) fn set_out(&mut self, index: usize) {
        let member = &mut self.members[index];
        member.state = if member.broken { MemberState::Failed } else { MemberState::OutOfSync };
        member.stale = false;
        member.boot_unrecorded = false;
        member.deferred = Deferred::default();
        // The resync that it now needs also corrects an older image.
        member.recent = RecentChanges::default();
        member.older_image = None;
    }

    pub(super) fn set_stale(&mut self, index: usize) {
        let member = &mut self.members[index];
        member.stale |= member.is_required();
        member.only_rebooted = false;
    }

    /// Fails the members whose right data have not returned, when the engine ends. The next engine
    /// could not tell that they are older images (R11).
    pub(super) fn fail_older_images(&mut self) {
        for index in 0..self.members.len() {
            if let Some(reason) = self.members[index].older_image.take() {
                self.set_broken(index, reason, true);
            }
        }
    }

    pub(super) fn set_broken(&mut self, index: usize, reason: String, rolled_back: bool) {
        let member = &mut self.members[index];
        member.broken = true;
        if member.state == MemberState::OutOfSync {
            member.state = MemberState::Failed;
        }
        self.out.emit(Output::ReplicaFailed { replica: member.spec.replica, reason, rolled_back });
    }
}
