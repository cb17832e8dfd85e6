//! Checks what the pools prove without Raft (R30), and what a salvage keeps (R2).
//!
//! Checked:
//! - Whenever `policy::newest` has no doubt, the replicas that it names have every flushed write.
//!   It is asked about every subset of a volume's running replicas, with a record of any age.
//! - It has no doubt if all replicas that the volume has ever had are present.
//! - A replica that is salvaged without a warning has every write that was flushed before it left
//!   the ISR. Its contents then start a new block history, so the other checkers hold the volume
//!   and the resyncs of its remaining replicas to exactly those contents.
//!
//! Not checked: replicas whose disk failed or was swapped, replicas with injected bit rot, and, at a
//! salvage, blocks with zeros, which a later discard may have put there.

mod state;

pub use state::History;

use crate::content::Content;
use crate::counters::Counter;
use crate::node::index;
use crate::rng::Rng;
use crate::world::World;
use client::api::{PlanSalvageRequest, SalvageVolumeRequest};
use metadata::{Attachment, Replica, ReplicaState, State, Volume};
use policy::newest::newest;
use store::{PoolDisk as _, ReplicaInfo};
use types::BLOCK;

impl World {
    /// Notes a newly committed record. Returns whether it results from a salvage.
    pub(super) fn note_record(&mut self, volume: usize, record: &Volume) -> bool {
        let history = &mut self.checks.newest;
        let blocks = &mut self.checks.blocks[volume];
        let records = history.records.entry(record.volume).or_default();
        let mut salvaged = false;
        if let Some(before) = records.last() {
            if before == record {
                return false;
            }
            let left = before.isr.difference(&record.isr);
            history.left.extend(left.map(|replica| (*replica, blocks.clone())));
            let dropped = before.isr.iter().all(|id| !record.replicas.contains_key(id));
            let source = record.isr.first().filter(|_| dropped);
            if let Some(contents) = source.and_then(|id| history.proposed.remove(id)) {
                *blocks = blocks.starting_from(contents);
                let orphans = before.replicas.keys().filter(|id| !record.replicas.contains_key(id));
                self.checks.recovery.orphaned_by_salvage.extend(orphans);
                records.clear();
                self.counters.count(Counter::Salvages, 1);
                salvaged = true;
            }
        }
        // The replicas of an unconfirmed record that became orphans have a history of their own.
        if !record.unconfirmed {
            records.retain(|earlier| !earlier.unconfirmed);
        }
        records.push(record.clone());
        salvaged
    }

    /// Checks the proof of the newest replica, for one of the volume's past records.
    pub(crate) fn check_newest(&mut self, volume: usize) {
        let Some(records) = self.checks.newest.records.get(&self.checks.volumes[volume]) else {
            return;
        };
        // A generator of its own keeps the check from changing the run.
        let mut rng = Rng::new(self.now, 9);
        let (Some(current), true) = (records.last(), rng.one_in(4)) else { return };
        let record = &records[rng.below(records.len() as u64) as usize];
        let present: Vec<ReplicaInfo> =
            record.replicas.values().filter_map(|r| self.listed(r)).collect();
        let mut proven = std::collections::BTreeSet::new();
        for subset in 1..1u32 << present.len() {
            let chosen = present.iter().enumerate().filter(|(at, _)| subset >> at & 1 == 1);
            let found: Vec<ReplicaInfo> = chosen.map(|(_, found)| found.clone()).collect();
            let result = newest(record, &found);
            // A record from a forced recovery may list only some of the replicas.
            let all = current.added == 0
                && !records[0].unconfirmed
                && found.len() == records[0].replicas.len();
            match result.doubt {
                None => proven.extend(result.in_sync),
                Some(doubt) if all => {
                    return self.violation(format!(
                        "newest: all replicas are present, but {doubt}: {found:?}, {record:?}"
                    ));
                }
                Some(_) => {}
            }
        }
        for replica in proven {
            let contents = self.contents(volume, &record.replicas[&replica]).unwrap_or_default();
            let stale = |(block, found): &(u32, Content)| {
                !self.checks.blocks[volume].has_flushed(*block, *found)
            };
            if let Some((block, found)) = contents.into_iter().find(stale) {
                return self.violation(format!(
                    "newest: {replica} is proven to be in sync, but block {block} of volume {volume} is {found:?}: {present:?}, {record:?}"
                ));
            }
        }
    }

    /// Salvages the volume from a random stale replica, if it has no in-sync one and no engine.
    pub(crate) fn salvage(&mut self, volume: usize, state: &State, record: &Volume) {
        // An operator is told to make sure that a node which cannot be fenced is off.
        let attached = match record.attachment {
            Attachment::Fenced { from, .. } => Some(from),
            Attachment::Attached { node, .. } => Some(node),
            Attachment::Attaching { .. } | Attachment::Detached => None,
        };
        let mut engines = (0..self.nodes.len()).filter_map(|n| self.engine(n, record.volume));
        let served = engines.any(engine::Engine::is_active);
        if state.has_live_replica(record)
            || served
            || attached.is_some_and(|node| !state.is_down(node))
        {
            return;
        }
        let stale =
            |r: &&Replica| r.state == ReplicaState::Ready && !record.isr.contains(&r.replica);
        let candidates: Vec<Replica> = record.replicas.values().filter(stale).copied().collect();
        let Some(source) = self.rng.pick(&candidates) else { return };
        // Writes that a partition has delayed could still change the contents.
        if self.was_hindered(index(source.node), self.now.saturating_sub(4 * crate::clock::SEC)) {
            return;
        }
        let (Some(found), Some(contents)) = (self.listed(&source), self.contents(volume, &source))
        else {
            return;
        };
        if policy::family::has_seed_data(record, &found) {
            return;
        }
        let from = policy::pool::as_found(&found);
        let announced = from.in_sync_until(record).filter(|_| !from.partly_resynced);
        if let Some(then) = announced.and(self.checks.newest.left.get(&source.replica)) {
            let lost = |(block, found): &&(u32, Content)| {
                !found.sectors().contains(&0) && !then.has_flushed(*block, *found)
            };
            if let Some(lost) = contents.iter().find(lost) {
                return self.violation(format!("salvage: {source:?} lacks a write that was flushed while it was in sync: {lost:?}"));
            }
        }
        // The new history takes these contents for durable.
        if self.drive_mut(self.disk_with(index(source.node), source.pool)).disk.sync().is_ok() {
            self.checks.newest.proposed.insert(source.replica, contents);
            let volume_id = record.volume.to_string();
            let isr_version = record.isr_version.0;
            let what = format!("salvage {}", record.name);
            self.request_at(vec![index(source.node)], what, async move |api| {
                let plan = api.plan_salvage(PlanSalvageRequest { volume_id }).await?;
                if plan.replica_id != source.replica.to_string() || plan.isr_version != isr_version
                {
                    return Ok(());
                }
                let request = SalvageVolumeRequest { plan: Some(plan), user: "sim".to_owned() };
                api.salvage_volume(request).await
            });
        }
    }

    /// The replica as its running daemon lists it, unless its disk has had a fault.
    fn listed(&self, replica: &Replica) -> Option<ReplicaInfo> {
        let found = self.nodes[index(replica.node)]
            .replicas()
            .find(|found| found.replica == replica.replica);
        found.filter(|_| self.checks.isr.is_undamaged(replica.replica))
    }

    /// What the replica has in each block that was ever written.
    fn contents(&self, volume: usize, replica: &Replica) -> Option<Vec<(u32, Content)>> {
        let content = |block: u32| match self.peek(
            replica.replica,
            replica.node,
            u64::from(block) * BLOCK,
        )? {
            None => Some((block, Content::Whole(0))),
            Some(buf) => Some((
                block,
                self.checks.encryption.parse(&buf, self.checks.families[volume], block).ok()?,
            )),
        };
        self.checks.blocks[volume].written().map(content).collect()
    }
}
