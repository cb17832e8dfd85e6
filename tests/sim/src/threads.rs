//! Runs the daemon's own data threads, turn by turn, and carries out what they submit to their rings.
//!
//! A turn takes no time. Its completions come in any order, and the daemon can die between any two of
//! its actions.

mod commands;
mod pools;
mod ring;
mod state;

pub(crate) use ring::{EngineFacts, new_descriptor};
pub(crate) use state::Threads;

use crate::clock::US;
use crate::event::Event;
use crate::sockets::Waiter;
use crate::world::World;
use data::DeviceInfo;
use engine::Engine;
use hostio::{Op, Token};
use ring::Action;
use state::Thread;
use types::VolumeId;

/// A thread whose timer is still due after this many turns would use a whole CPU.
const MAX_SPINS: u32 = 100;

/// Names a data thread by the indexes of its node and of the thread within that node's daemon.
#[derive(Clone, Copy, Debug)]
pub struct ThreadId {
    pub node: usize,
    pub index: usize,
}

impl World {
    pub(crate) fn threads_mut(&mut self, n: usize) -> Option<&mut Threads> {
        self.nodes[n].process.as_mut().map(|process| &mut process.threads)
    }

    fn thread_mut(&mut self, id: ThreadId) -> Option<&mut Thread> {
        Some(&mut self.threads_mut(id.node)?.all[id.index])
    }

    fn home_of(&self, n: usize, volume: VolumeId) -> Option<&data::Volumes> {
        self.nodes[n].process.as_ref()?.threads.home_of(volume)
    }

    pub(crate) fn engine(&self, n: usize, volume: VolumeId) -> Option<&Engine> {
        self.home_of(n, volume)?.engine(volume)
    }

    /// Whether the control plane of node `n` serves the device of `volume` (R36).
    pub(crate) fn has_diversion(&self, n: usize, volume: VolumeId) -> bool {
        self.home_of(n, volume).is_some_and(|volumes| volumes.is_diverted(volume))
    }

    pub(crate) fn device_info(&self, n: usize, volume: VolumeId) -> Option<DeviceInfo> {
        self.home_of(n, volume)?.device_info(volume).ok()
    }

    /// Called when the timer of a thread has expired.
    pub(crate) fn wake_thread(&mut self, id: ThreadId) {
        if let Some(thread) = self.thread_mut(id) {
            thread.is_woken = true;
        }
    }

    /// Gives one turn to each thread of node `n` that can run. Returns whether there was any.
    pub(crate) fn run_threads(&mut self, n: usize) -> bool {
        let now = self.now;
        let mut has_run = false;
        let mut index = 0;
        while let Some(thread) = self.threads_mut(n).and_then(|threads| threads.all.get(index)) {
            if thread.is_runnable(now) {
                self.turn(ThreadId { node: n, index });
                has_run = true;
            }
            index += 1;
        }
        has_run
    }

    fn turn(&mut self, id: ThreadId) {
        let n = id.node;
        let now = self.local(n);
        let Some(process) = &mut self.nodes[n].process else { return };
        let thread = &mut process.threads.all[id.index];
        let was_open = thread.code.store().is_some();
        thread.is_woken = false;
        self.rng.shuffle(&mut thread.completions);
        thread.code.ring().now = now;
        // Only the daemon's `main` asks a thread to exit.
        let _ = thread.code.turn(&mut thread.completions);
        let mut actions = std::mem::take(&mut thread.code.ring().actions);
        let is_open = thread.code.store().is_some();
        self.note_log(n);
        match (was_open, is_open) {
            (true, false) => self.pool_closed(id, &actions),
            (false, true) => self.pool_opened(id),
            _ => {}
        }

        let run = self.nodes[n].run;
        for action in actions.drain(..) {
            if action.is_crash_point() && !self.survives(n) || self.nodes[n].run != run {
                return;
            }
            self.carry_out(id, action);
        }
        if let Some(thread) = self.thread_mut(id) {
            thread.code.ring().actions = actions;
        }
        self.sleep(id);
    }

    /// Schedules the next turn of a thread.
    fn sleep(&mut self, id: ThreadId) {
        let now = self.now;
        // A reply to a pod is never held up, so the checkers know when it was sent.
        let is_idle = self.thread_mut(id).is_some_and(|thread| thread.completions.is_empty());
        if is_idle && self.rng.one_in(16) {
            let until = now + self.rng.between(1, 300) * US;
            self.preempt(id, until);
        }
        let clock = self.nodes[id.node].clock;
        let run = self.nodes[id.node].run;
        let Some(thread) = self.thread_mut(id) else { return };
        let Some(due) = thread.code.deadline().map(|deadline| clock.when(deadline)) else { return };
        thread.spins = if due <= now { thread.spins + 1 } else { 0 };
        if thread.spins > MAX_SPINS {
            return self.violation(format!("bounds: a thread of node {} spins", id.node + 1));
        }
        let at = due.max(now + US);
        if thread.alarm.set(now, at) {
            self.post(at, Event::Data { thread: id, run });
        }
    }

    fn preempt(&mut self, id: ThreadId, until: crate::clock::Time) {
        let run = self.nodes[id.node].run;
        let Some(thread) = self.thread_mut(id) else { return };
        thread.busy_until = until;
        self.post(until, Event::Data { thread: id, run });
    }

    /// Makes the threads of node `n` wait until all events of this instant have reached their rings.
    pub(crate) fn delay_threads(&mut self, n: usize) {
        for index in 0..self.threads_mut(n).map_or(0, |threads| threads.all.len()) {
            self.preempt(ThreadId { node: n, index }, self.now + US);
        }
    }

    fn carry_out(&mut self, id: ThreadId, action: Action) {
        let n = id.node;
        match action {
            Action::Submit(token, op) => self.start_operation(id, token, op),
            Action::Cancel(token) => self.cancel(n, Waiter { thread: id.index, token }),
            Action::Send(fd, bufs) => self.send(n, &fd, bufs, None),
            Action::ShutDown(fd) => self.shut_down(n, &fd),
            Action::EngineInput(volume, input) => self.watch_input(n, volume, &input),
            Action::EngineOutput(volume, output, facts) => {
                self.watch_output(n, volume, &output, facts);
            }
            Action::EngineIsFlushed(volume) => self.watch_flushed(n, volume),
            Action::StoreEvent(event) => self.note(|| format!("node {}: {event:?}", n + 1)),
            Action::CatalogWritten => self.catalog_written(id),
            Action::Panicked(panic) => self.violation(format!("panic: node {}: {panic}", n + 1)),
        }
    }

    fn start_operation(&mut self, id: ThreadId, token: Token, op: Op) {
        let n = id.node;
        let waiter = Waiter { thread: id.index, token };
        match op {
            Op::Accept { .. } => {
                let Some(threads) = self.threads_mut(n) else { return };
                threads.all[id.index].accept = Some(token);
                threads.accept(id.index);
            }
            Op::Connect { fd, addr } => self.connect(n, &fd, addr, waiter),
            Op::Recv { fd, buf, start, all } => self.receive(n, &fd, waiter, buf, start, all),
            Op::Send { fd, bufs } => self.send(n, &fd, bufs, Some(waiter)),
            op => self.start_disk_operation(id, token, op),
        }
    }
}
