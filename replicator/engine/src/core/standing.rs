//! Who the members are and what they count for. Every change of a [`Standing`] is in this file.
//!
//! ```text
//!        set_syncing          set_joining          joined (Raft has committed `Grow`)
//!  Away ────────────▶ Syncing ───────────▶ Joining ──────▶ InSync
//!   ▲                    │                    │              │ (Raft has committed `Shrink`)
//!   └────────────────────┴───── set_out ──────┴──────────────┘        one that is broken: Failed
//! ```

use super::deferred::Deferred;
use super::links::RECONNECT;
use super::mask::{MAX_MEMBERS, Mask};
use super::member::{Join, Lacks, Member, Standing};
use super::state::{Core, Proposal};
use crate::api::{IsrChange, MemberSpec, Output};
use types::{IsrVersion, ReplicaId};

impl Core {
    /// All members, each at its index.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    pub fn member(&self, index: usize) -> &Member {
        &self.members[index]
    }

    pub fn index_of(&self, replica: ReplicaId) -> Option<usize> {
        self.members.iter().position(|member| member.spec.replica == replica)
    }

    pub fn which(&self, wanted: impl Fn(&Member) -> bool) -> Mask {
        Mask::of(&self.members, wanted)
    }

    /// The one on this host, or else the first.
    pub fn nearest(&self, among: Mask) -> Option<usize> {
        among.iter().min_by_key(|index| !self.members[*index].is_local())
    }

    /// The nearest member outside `avoid` that the volume's content can be had from.
    pub fn source(&self, avoid: Mask) -> Option<usize> {
        self.nearest(self.which(Member::is_source).without(avoid))
    }

    /// A member that does not count is put right by its resync, a broken one by nobody.
    pub fn is_repairable(&self, index: usize) -> bool {
        self.is_active() && self.members[index].in_order()
    }

    // ---- what Raft says ----------------------------------------------------------------------

    pub fn isr_version(&self) -> IsrVersion {
        self.isr_version
    }

    pub fn proposal(&self) -> Option<&Proposal> {
        self.proposal.as_ref()
    }

    /// Whether a `Grow` of this member may be committed without our knowing.
    pub fn grow_pending(&self, member: &Member) -> bool {
        self.proposal().is_some_and(|proposal| proposal.grows == Some(member.spec.replica))
    }

    /// Asks Raft for `change`, in place of what was asked before.
    pub fn propose(&mut self, change: IsrChange) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.emit(Output::Propose { ticket, version: self.isr_version, change: change.clone() });
        let before = self.proposal.take().and_then(|proposal| proposal.grows);
        let grows = match &change {
            IsrChange::Grow(add) => Some(add.replica),
            IsrChange::Shrink(_) => before,
        };
        self.proposal = Some(Proposal { ticket, change, grows });
    }

    /// No proposal is open any more, and the ISR has this version.
    pub(super) fn settle(&mut self, version: IsrVersion) {
        (self.proposal, self.isr_version) = (None, version);
    }

    /// Notes whether Raft has given the replica up (R27).
    pub fn set_removed(&mut self, index: usize, removed: bool) {
        self.members[index].removed = removed;
    }

    /// Takes address and liveness from `spec`; whether it is in the ISR goes its own way (R4).
    pub fn refresh(&mut self, index: usize, spec: MemberSpec) {
        let member = &mut self.members[index];
        member.spec = MemberSpec { in_isr: member.spec.in_isr, ..spec };
    }

    /// Gives a new replica a place outside the ISR, if there is one: first that of a member that was removed and that
    /// no request remembers.
    pub fn add_member(&mut self, spec: MemberSpec) -> Option<usize> {
        let member = Member::new(MemberSpec { in_isr: false, ..spec });
        let idle = |m: &Member| matches!(m.standing, Standing::Away | Standing::Failed);
        let free = self.which(|m| m.removed && idle(m) && m.link_id().is_none());
        let forgotten = |index: &usize| !self.flights.iter().any(|(_, f)| f.remembers(*index));
        if let Some(place) = free.iter().find(forgotten) {
            self.members[place] = member;
            return Some(place);
        }
        let place = self.members.len();
        (place < MAX_MEMBERS).then(|| {
            self.members.push(member);
            place
        })
    }

    // ---- into the ISR and out of it ----------------------------------------------------------

    /// A resync begins or goes on: it puts right whatever made the member unfit.
    pub fn set_syncing(&mut self, index: usize, lacks: Lacks) {
        self.members[index].standing = Standing::Syncing(lacks);
        self.members[index].unfit = false;
        self.members[index].deferred = Deferred::default();
    }

    /// The member's resync is going to [reach](Self::reach) these regions of a volume of `size` bytes, which are last first.
    /// Until then it need not get what is written there.
    pub fn defer(&mut self, index: usize, regions: Vec<u32>, size: u64) {
        self.members[index].deferred = Deferred::new(regions, size);
    }

    /// From here on the member gets what is written in `region`. Returns the pieces that it has not got, which must be copied.
    #[must_use]
    pub fn reach(&mut self, index: usize, region: u32) -> u64 {
        self.members[index].deferred.reach(region)
    }

    pub fn set_joining(&mut self, index: usize, join: Join) {
        self.members[index].standing = Standing::Joining(join);
    }

    /// A resync ends without result: the link is closed, so that nothing of it is still under way when the next one
    /// starts.
    pub fn dismiss_target(&mut self, index: usize) {
        self.set_out(index);
        self.close_link(index, RECONNECT);
    }

    /// An attach starts over: a member of the ISR that it was granted is in sync again.
    pub fn reinstate(&mut self, index: usize) {
        let member = &mut self.members[index];
        if member.spec.in_isr && member.standing != Standing::Failed {
            member.standing = Standing::InSync;
            member.unfit = false;
        }
    }

    /// R10: the only member that counts may stay although it lost its memory, if all that was acknowledged had been
    /// flushed; the rest is sent again. Returns whether that is so.
    pub fn pardon_last_member(&mut self) -> bool {
        let counting = self.which(Member::counts);
        let Some(index) = counting.iter().next() else { return false };
        let whole = self.is_flushed() && counting.len() == 1 && !self.members[index].broken;
        if whole {
            self.members[index].unfit = false;
        }
        whole
    }

    pub(super) fn joined(&mut self, index: usize) {
        self.members[index].standing = Standing::InSync;
        // What it has now is worth a seal, even if nothing is written (R19).
        self.eras.mark_dirty();
    }

    /// Raft counts on a member that lacks writes: it must leave before we acknowledge.
    pub(super) fn joined_unfit(&mut self, index: usize) {
        self.drop_link(index);
        self.members[index].standing = Standing::InSync;
        self.set_unfit(index);
    }

    pub(super) fn set_out(&mut self, index: usize) {
        let member = &mut self.members[index];
        member.standing = if member.broken { Standing::Failed } else { Standing::Away };
        member.unfit = false;
        member.deferred = Deferred::default();
    }

    pub(super) fn set_unfit(&mut self, index: usize) {
        let member = &mut self.members[index];
        member.unfit |= member.counts();
    }

    pub(super) fn set_broken(&mut self, index: usize, reason: String) {
        let member = &mut self.members[index];
        member.broken = true;
        if member.standing == Standing::Away {
            member.standing = Standing::Failed;
        }
        self.out.emit(Output::ReplicaFailed { replica: member.spec.replica, reason });
    }
}
