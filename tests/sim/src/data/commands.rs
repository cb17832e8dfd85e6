//! Carries out the control plane's commands, as `replicator/data/src/thread.rs` does. Sending an answer
//! fails only if the caller has stopped waiting, so that result is ignored.

use super::state::{Pending, Work};
use crate::counters::Counter;
use crate::drive::DiskId;
use crate::world::World;
use core::time::Duration;
use data::{Answer, Command, DataError, IoStatistics, Statistics};
use engine::{Input, IsrAnswer, IsrView};
use metadata::Limits;
use store::{Admin, PoolStats, Store};
use types::{IoId, VolumeId};

/// Marks the block requests of the control plane.
const CONTROL_IO: u64 = 1 << 63;

impl World {
    pub(crate) fn take_data_commands(&mut self, n: usize) {
        while let Some(data) = self.data_mut(n)
            && let Ok((thread, command)) = data.commands.try_recv()
        {
            match data.threads.iter().position(|address| *address == thread) {
                Some(number) => self.pool_command(DiskId { node: n, number }, command),
                // The thread of a pool that is recorded for this node, but is on none of its disks.
                None => drop(command),
            }
        }
    }

    fn pool_command(&mut self, at: DiskId, command: Command) {
        match command {
            Command::Listen => {}
            Command::Admin { admin, answer } => self.admin(at, admin, answer),
            Command::ClosePool { answer } => {
                self.close_on_request(at);
                let _ = answer.send(Ok(()));
            }
            Command::Suspects { answer } => self.query(at, answer, Store::suspects),
            Command::Unverified { answer } => self.query(at, answer, Store::unverified),
            Command::Replicas { answer } => self.query(at, answer, Store::replicas),
            Command::ReplicasAmong { ids, answer } => {
                self.query(at, answer, |store| store.replicas_among(&ids))
            }
            Command::Catalog { answer } => self.query(at, answer, |store| store.catalog().to_vec()),
            Command::Pool { answer } => {
                let copy_backs = self.pool_mut(at).map_or(0, |pool| pool.take_copy_backs());
                self.counters.count(Counter::CopyBacks, copy_backs);
                self.query(at, answer, Store::stats);
            }
            Command::Statistics { answer } => {
                let _ = answer.send(Ok(self.statistics(at)));
            }
            Command::Seal { hello, address, answer } => {
                self.start_seal(at.node, hello, address, answer)
            }
            command => self.engine_command(at.node, command),
        }
    }

    fn query<T>(&self, at: DiskId, answer: Answer<T>, read: impl FnOnce(&Store) -> T) {
        let _ = answer.send(self.store(at).map(read).ok_or(DataError::PoolClosed));
    }

    fn admin(&mut self, at: DiskId, admin: Admin, answer: Answer<()>) {
        if self.store(at).is_some()
            && let Some(data) = self.data_mut(at.node)
        {
            data.begin_admin(at.number, admin, answer);
            self.drain_work(at.node);
        } else {
            let _ = answer.send(Err(DataError::PoolClosed));
        }
    }

    fn close_on_request(&mut self, at: DiskId) {
        self.close_pool(at);
        let Some(data) = self.data_mut(at.node) else { return };
        data.fail_admin(at.number);
        for (session, (number, _)) in data.sessions.clone() {
            if number == at.number {
                self.store_closed(at.node, session);
            }
        }
        self.drain_work(at.node);
    }

    /// Requests are not metered.
    fn statistics(&self, at: DiskId) -> Statistics {
        let closed = PoolStats { failed: true, ..PoolStats::default() };
        let all = self.nodes[at.node].process.iter().flat_map(|process| &process.data.volumes);
        let here = all.filter(|(_, attached)| attached.home == at.number);
        Statistics {
            pool: self.store(at).map_or(closed, Store::stats),
            disk: IoStatistics::default(),
            checksum_errors: 0,
            connections: Vec::new(),
            volumes: here
                .map(|(id, attached)| (*id, attached.engine.status(), IoStatistics::default()))
                .collect(),
        }
    }

    fn engine_command(&mut self, n: usize, command: Command) {
        match command {
            Command::StartEngine { spec, answer, .. } => self.start_engine(n, *spec, answer),
            Command::Activate { volume, view, answer } => self.activate(n, volume, view, answer),
            Command::SetMembers { volume, members } => {
                self.data_input(n, Work::Engine(volume, Input::Members(members)))
            }
            Command::SetLimits { volume, limits } => self.set_limits(n, volume, limits),
            Command::Resize { volume, size, answer } if self.diversion(n, volume).is_some() => {
                if let Some(data) = self.data_mut(n) {
                    data.resize_diversion(volume, size);
                }
                let _ = answer.send(Ok(()));
            }
            Command::Resize { volume, size, answer } => {
                self.notify(n, volume, Input::Resize(size), answer)
            }
            // The barriers of a group matter only if some members are much slower than others.
            Command::Notify { volume, input: input @ Input::PassBarrier { .. }, answer }
                if self.rng.one_in(2) =>
            {
                let delay = Duration::from_millis(self.rng.below(900));
                self.spawn_on(n, async move { runtime::sleep(delay).await }, move |world, ()| {
                    world.notify(n, volume, input, answer)
                });
            }
            Command::Notify { volume, input, answer } => self.notify(n, volume, input, answer),
            Command::FailEngine { volume } => {
                self.data_input(n, Work::Engine(volume, Input::Fenced))
            }
            Command::Status { volume, answer } => {
                let status = self.attached_mut(n, volume).map(|attached| attached.engine.status());
                let _ = answer.send(status.ok_or(DataError::NotAttached(volume)));
            }
            Command::IsrChanged { volume, ticket, result } => {
                self.note(|| format!("node {}: the ISR of {volume}: {result:?}", n + 1));
                if result == IsrAnswer::Unavailable {
                    self.nodes[n].record_unanswered(self.now);
                }
                self.data_input(
                    n,
                    Work::Engine(volume, Input::IsrAnswer { ticket, answer: result }),
                );
            }
            Command::StopEngine { volume, answer } => {
                self.start_job(n, volume, answer, |pending, _, answer| {
                    pending.stop = Some(answer);
                    Input::Stop
                })
            }
            Command::Compare { volume, bytes, answer } => {
                self.start_job(n, volume, answer, |pending, ticket, answer| {
                    pending.compares.insert(ticket, (bytes.clone(), answer));
                    Input::Compare { ticket, bytes }
                })
            }
            Command::Snapshot { volume, job, answer } => {
                self.start_job(n, volume, answer, |pending, ticket, answer| {
                    let input = Input::Snapshot {
                        ticket,
                        snapshot: job.snapshot,
                        grouped: job.barriers.is_some(),
                    };
                    pending.snapshots.insert(ticket, (job, answer));
                    input
                })
            }
            Command::Revert { volume, snapshot, answer } => {
                self.start_job(n, volume, answer, |pending, ticket, answer| {
                    pending.reverts.insert(ticket, answer);
                    Input::Revert { ticket, snapshot }
                })
            }
            Command::Lost { volume, offset, action, answer } => {
                self.may_be_zeroed(n, volume, offset);
                self.start_job(n, volume, answer, |pending, ticket, answer| {
                    let id = IoId(CONTROL_IO | ticket);
                    pending.ios.insert(id, answer);
                    Input::Lost { id, offset, action }
                })
            }
            command => self.migration_command(n, command),
        }
    }

    fn migration_command(&mut self, n: usize, command: Command) {
        let Some(data) = self.data_mut(n) else { return };
        match command {
            Command::Divert { volume, diversion } => data.divert(volume, diversion),
            Command::CompleteDiverted { volume, id, result } => {
                self.data_input(n, Work::Front(volume, id, result))
            }
            Command::EndDiversion { volume } => {
                data.end_diversion(volume);
                if let Some((epoch, _)) = self.device_info(n, volume) {
                    self.switch_device(n, volume, epoch);
                }
            }
            Command::DeviceSize { volume, answer } => {
                let size = self.device_info(n, volume).map(|(_, size)| size);
                let _ = answer.send(size.ok_or(DataError::NotAttached(volume)));
            }
            Command::Io { volume, op, answer } => {
                self.start_job(n, volume, answer, |pending, ticket, answer| {
                    let id = IoId(CONTROL_IO | ticket);
                    pending.ios.insert(id, answer);
                    Input::Io { id, op }
                })
            }
            command => self.violation(format!("the simulator cannot carry out {command:?}")),
        }
    }

    /// Gives the engine of `volume` the input that `begin` returns for a new ticket.
    fn start_job<T>(
        &mut self,
        n: usize,
        volume: VolumeId,
        answer: Answer<T>,
        begin: impl FnOnce(&mut Pending, u64, Answer<T>) -> Input,
    ) {
        let Some(data) = self.data_mut(n) else { return };
        let ticket = data.new_ticket();
        let Some(attached) = self.attached_mut(n, volume) else {
            let _ = answer.send(Err(DataError::NotAttached(volume)));
            return;
        };
        let input = begin(&mut attached.pending, ticket, answer);
        self.data_input(n, Work::Engine(volume, input));
    }

    fn notify(&mut self, n: usize, volume: VolumeId, input: Input, answer: Answer<()>) {
        self.start_job(n, volume, answer, |_, _, answer| {
            let _ = answer.send(Ok(()));
            input
        });
    }

    fn activate(&mut self, n: usize, volume: VolumeId, view: IsrView, answer: Answer<()>) {
        if let Some(attached) = self.attached_mut(n, volume) {
            let epoch = attached.epoch;
            let instance = attached.instance;
            self.devices.engine_activated(volume, epoch, instance);
            self.check_activated(n, volume, epoch);
        }
        self.notify(n, volume, Input::Activated(view), answer);
    }

    /// Rate limits are not simulated. Every fourth attachment is write-through, whatever its volume says.
    fn set_limits(&mut self, n: usize, volume: VolumeId, limits: Limits) {
        let Some(attached) = self.attached_mut(n, volume) else { return };
        let write_through = limits.write_through || (attached.epoch.0 + n as u64).is_multiple_of(4);
        let timeout = limits.io_timeout.map(Duration::from_secs);
        self.data_input(n, Work::Engine(volume, Input::IoTimeout(timeout)));
        self.data_input(n, Work::Engine(volume, Input::WriteBack(!write_through)));
    }
}
