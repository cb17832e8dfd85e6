//! Follows the inputs and outputs of each engine, and calls the checkers and the fault triggers that
//! concern them.

mod state;

pub(crate) use state::Watched;

use super::epochs;
use super::intents::SentWrite;
use crate::counters::Counter;
use crate::node::index;
use crate::plan::Trigger;
use crate::threads::EngineFacts;
use crate::world::World;
use engine::{EngineConfig, Input, IsrChange, LinkId, Output, SnapshotTaken};
use state::Link;
use types::{BLOCK, Epoch, EraStamp, REGION, ReplicaId, VolumeId};
use wire::{Reply, Request};

impl World {
    pub(in crate::check) fn watched(&self, n: usize, volume: VolumeId) -> Option<&Watched> {
        self.nodes[n].process.as_ref()?.engines.get(&volume)
    }

    fn watched_mut(&mut self, n: usize, volume: VolumeId) -> Option<&mut Watched> {
        self.nodes[n].process.as_mut()?.engines.get_mut(&volume)
    }

    /// The epoch of the engine that `volume` has on node `n`.
    pub(crate) fn engine_epoch(&self, n: usize, volume: VolumeId) -> Option<Epoch> {
        self.watched(n, volume).map(|watched| watched.epoch)
    }

    pub(crate) fn watch_start(&mut self, n: usize, spec: &EngineConfig) {
        let Some(process) = &mut self.nodes[n].process else { return };
        let watched = Watched { epoch: spec.epoch, instance: spec.instance, ..Watched::default() };
        // The thread refuses a second engine.
        process.engines.entry(spec.volume).or_insert(watched);
    }

    pub(crate) fn watch_activation(&mut self, n: usize, volume: VolumeId) {
        let Some(&Watched { epoch, instance, .. }) = self.watched(n, volume) else { return };
        self.devices.engine_activated(volume, epoch, instance);
        self.check_activated(n, volume, epoch);
    }

    pub(crate) fn watch_flushed(&mut self, n: usize, volume: VolumeId) {
        if let Some(epoch) = self.engine_epoch(n, volume) {
            self.checks.engine_is_flushed(volume, epoch);
        }
    }

    pub(crate) fn watch_input(&mut self, n: usize, volume: VolumeId, input: &Input) {
        let Some(watched) = self.watched_mut(n, volume) else { return };
        match input {
            Input::Reply { link, seq, reply } => self.watch_reply(n, volume, *link, *seq, reply),
            Input::Snapshot { ticket, snapshot, .. } => {
                watched.snapshots.insert(*ticket, *snapshot);
            }
            Input::Compare { ticket, bytes } => {
                watched.comparisons.insert(*ticket, bytes.clone());
            }
            _ => {}
        }
    }

    fn watch_reply(&mut self, n: usize, volume: VolumeId, id: LinkId, seq: u64, reply: &Reply) {
        let now = self.now;
        if *reply == Reply::Done {
            self.check_flush_order(n, volume, id, seq);
        }
        let Some(watched) = self.watched_mut(n, volume) else { return };
        let Some(link) = watched.links.get_mut(&id) else { return };
        if let Reply::Sealed(info) = reply
            && let Some(text) = epochs::seal_violation(watched.epoch, info.epoch)
        {
            return self.violation(text);
        }
        link.heard = now;
        watched.eras.answered(id, link.replica, seq, reply);
        let Link { replica, node, .. } = *link;
        if let Some(write) = watched.order.answered(id, seq)
            && *reply == Reply::Done
            && index(node) == n
        {
            self.check_write_survives(n, replica, &write);
        }
    }

    pub(crate) fn watch_output(
        &mut self,
        n: usize,
        volume: VolumeId,
        output: &Output,
        facts: EngineFacts,
    ) {
        let Some(watched) = self.watched_mut(n, volume) else { return };
        let epoch = watched.epoch;
        match output {
            Output::Complete { .. } => {}
            Output::Unreplicated { slot, bytes } => {
                watched.order.set_unreplicated(*slot, bytes.clone());
            }
            Output::Connect { link, hello, .. } => {
                watched
                    .links
                    .insert(*link, Link { replica: hello.replica, node: hello.to, heard: 0 });
            }
            Output::Disconnect { link } => {
                watched.links.remove(link);
                watched.eras.closed(*link);
                watched.order.closed(*link);
            }
            Output::Send { link, seq, request, background } => {
                watched.eras.sent(*link, *seq, request, *background);
                if !background {
                    watched.order.sent(*link, *seq, request);
                }
                self.watch_request(n, volume, *link, request, *background, facts);
            }
            report => {
                self.note(|| format!("node {} epoch {epoch} of {volume}: {report:?}", n + 1));
                self.watch_report(n, volume, epoch, report);
            }
        }
    }

    fn watch_request(
        &mut self,
        n: usize,
        volume: VolumeId,
        id: LinkId,
        request: &Request,
        background: bool,
        facts: EngineFacts,
    ) {
        let Some(watched) = self.watched(n, volume) else { return };
        let Some(link) = watched.links.get(&id).copied() else { return };
        let epoch = watched.epoch;
        let is_local = index(link.node) == n;
        match *request {
            // A resync may inspect single blocks of its target (R5).
            Request::Read { len, .. } if background && u64::from(len) == BLOCK => {}
            Request::Read { .. } if background => self.check_source(n, volume, epoch, link.replica),
            Request::Read { offset, len } => {
                self.check_source(n, volume, epoch, link.replica);
                self.check_read_order(n, volume, id, &(offset..offset + u64::from(len)));
                if is_local && facts.has_unreplicated_writes {
                    self.weaken_block(n, link.replica, offset);
                }
            }
            Request::Write { offset, era, ref data, .. } if !background => {
                let first_block = data.as_slice()[..BLOCK as usize].to_vec();
                let sent = SentWrite { stamp: EraStamp { epoch, era }, offset, first_block };
                self.checks.last_writes.insert((volume, (offset / REGION) as u32), sent);
            }
            Request::CloseEra { era } => {
                self.check_era(n, volume, epoch, era);
                self.trigger(Trigger::EraClosing);
            }
            Request::Snapshot { .. } | Request::Revert { .. } => {
                self.trigger(Trigger::Snapshotting)
            }
            Request::MarkLost { .. } => self.counters.count(Counter::LostMarkers, 1),
            Request::Ping { .. } if facts.is_probing && !is_local => {
                self.probe_sent(n, index(link.node));
            }
            Request::Close { clean: true } => {
                self.trigger(Trigger::Closing);
                self.synced_for_stop(volume, epoch);
            }
            _ => {}
        }
    }

    fn watch_report(&mut self, n: usize, volume: VolumeId, epoch: Epoch, report: &Output) {
        match report {
            Output::Activate { isr } => {
                self.check_left_out(n, volume, epoch, |replica| {
                    isr.iter().all(|member| member.replica != *replica)
                });
                self.checks.isr.reconciled(volume, epoch, self.now);
            }
            // Raft rejects a proposal for an older ISR version.
            Output::Propose { version, change: IsrChange::Shrink(remove), .. }
                if self.checks.isr.version(volume) == Some(*version) =>
            {
                self.checks.isr.shrinks.entry((volume, version.next())).or_insert(self.now);
                self.watch_shrink(n, volume, epoch, remove);
            }
            Output::Resynced { replica, .. } => self.watch_resynced(n, volume, epoch, *replica),
            Output::ReplicasDiffer { blocks } => self.check_scrub(volume, epoch, *blocks),
            Output::Compared { ticket, result: Some(result) } => {
                self.check_scrub(volume, epoch, result.different);
                self.count_scrub(n, volume, *ticket);
            }
            Output::Snapshot { ticket, result: Ok(taken) } => {
                self.watch_snapshot(n, volume, *ticket, taken);
            }
            Output::AtBarrier { .. } => self.group_step(),
            Output::Paused => self.counters.count(Counter::Pauses, 1),
            Output::Failed { reason } => self.check_engine_failed(n, volume, epoch, reason),
            Output::Stopped { .. } => {
                if let Some(process) = &mut self.nodes[n].process {
                    process.engines.remove(&volume);
                }
            }
            _ => {}
        }
    }

    fn watch_shrink(&mut self, n: usize, volume: VolumeId, epoch: Epoch, remove: &[ReplicaId]) {
        self.check_left_out(n, volume, epoch, |replica| remove.contains(replica));
        self.check_dropped(n, volume, epoch, remove);
        let now = self.now;
        if !remove.is_empty()
            && let Some(watched) = self.watched_mut(n, volume)
        {
            let previous = std::mem::replace(&mut watched.shrunk, now);
            self.check_survivor(n, volume, remove, previous);
        }
    }

    fn watch_resynced(&mut self, n: usize, volume: VolumeId, epoch: Epoch, replica: ReplicaId) {
        if self.watched(n, volume).is_some_and(|watched| !watched.eras.has_synced_copies(replica)) {
            return self.violation(format!("isr: {replica} is about to join without a flush"));
        }
        self.check_inherited_intents(volume, epoch, replica);
        self.counters.count(Counter::Resyncs, 1);
        if self.client_at(n, volume).is_none() {
            self.counters.count(Counter::OfflineRebuilds, 1);
        }
        self.checks.isr.resynced(replica, self.now);
    }

    fn watch_snapshot(&mut self, n: usize, volume: VolumeId, ticket: u64, taken: &SnapshotTaken) {
        let Some(watched) = self.watched_mut(n, volume) else { return };
        let Some(snapshot) = watched.snapshots.remove(&ticket) else { return };
        self.counters.count(Counter::Snapshots, 1);
        self.remember_snapshot(volume, (snapshot, taken.epoch), &taken.replicas);
    }

    fn count_scrub(&mut self, n: usize, volume: VolumeId, ticket: u64) {
        let Some(watched) = self.watched_mut(n, volume) else { return };
        let Some(bytes) = watched.comparisons.remove(&ticket) else { return };
        // The API asks for all bytes. The patrol scrubs in steps, and rechecks single regions.
        if !self.healing && bytes.end - bytes.start > REGION {
            let counter =
                if bytes.end == u64::MAX { Counter::Scrubs } else { Counter::PatrolScrubs };
            self.counters.count(counter, 1);
        }
    }

    /// Called when an engine sends a clean `Close`. All acknowledged writes are then durable on
    /// every replica, whether or not the engine receives the replies in time.
    fn synced_for_stop(&mut self, volume: VolumeId, epoch: Epoch) {
        if let Some(index) = self.checks.volume(volume)
            && self.checks.blocks[index].newest() == epoch
        {
            self.checks.blocks[index].closed();
        }
    }
}
