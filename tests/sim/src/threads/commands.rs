//! Passes the control plane's commands on to the data threads. On the way, the checkers see them, and
//! some are changed so that the seeds cover settings which the workload does not choose.

use super::ThreadId;
use crate::world::World;
use core::time::Duration;
use data::Command;
use engine::{Input, IsrAnswer};
use metadata::Limits;
use types::VolumeId;

impl World {
    pub(crate) fn take_data_commands(&mut self, n: usize) {
        let now = self.local(n);
        while let Some(process) = &mut self.nodes[n].process
            && let Ok((address, mut command)) = process.threads.commands.try_recv()
        {
            let id =
                ThreadId { node: n, index: process.threads.start(address, now, &mut self.rng) };
            self.vary(n, &mut command);
            self.watch_command(id, &command);
            let is_barrier =
                matches!(command, Command::Notify { input: Input::PassBarrier { .. }, .. });
            // The barriers of a group matter only if some members are much slower than others.
            if is_barrier && self.rng.one_in(2) {
                let delay = Duration::from_millis(self.rng.below(900));
                let sleep = async move { runtime::sleep(delay).await };
                self.spawn_on(n, sleep, move |world, ()| world.deliver(id, command));
            } else {
                self.deliver(id, command);
            }
        }
    }

    /// The thread takes the command within this instant, so the checkers know when it takes effect.
    fn deliver(&mut self, id: ThreadId, command: Command) {
        let Some(thread) = self.thread_mut(id) else { return };
        let _ = thread.commands.send(command);
        thread.is_woken = true;
        thread.busy_until = 0;
    }

    fn vary(&self, n: usize, command: &mut Command) {
        match command {
            Command::StartEngine { key, .. } => *key = self.checks.encryption.key(),
            Command::SetLimits { volume, limits } => self.vary_limits(n, *volume, limits),
            _ => {}
        }
    }

    /// Every fourth attachment is write-through, and every fifth has rate limits.
    fn vary_limits(&self, n: usize, volume: VolumeId, limits: &mut Limits) {
        let Some(epoch) = self.engine_epoch(n, volume) else { return };
        let attachment = epoch.0 + n as u64;
        limits.write_through |= attachment.is_multiple_of(4);
        if attachment.is_multiple_of(5) {
            limits.iops = Some(1000);
            limits.bandwidth = Some(4 << 20);
        }
    }

    fn watch_command(&mut self, id: ThreadId, command: &Command) {
        let n = id.node;
        match command {
            Command::ServePool { pool } => self.assign_disk(id, pool.store().stats().pool),
            Command::Pool { .. } => self.count_copy_backs(id),
            Command::StartEngine { spec, .. } => self.watch_start(n, spec),
            Command::Activate { volume, .. } => self.watch_activation(n, *volume),
            Command::IsrChanged { volume, result, .. } => {
                self.note(|| format!("node {}: the ISR of {volume}: {result:?}", n + 1));
                if *result == IsrAnswer::Unavailable {
                    self.nodes[n].record_unanswered(self.now);
                }
            }
            Command::Lost { volume, offset, .. } => self.may_be_zeroed(n, *volume, *offset),
            Command::EndDiversion { volume } => {
                if let Some(epoch) = self.engine_epoch(n, *volume) {
                    self.switch_device(n, *volume, epoch);
                }
            }
            _ => {}
        }
    }
}
