//! Runs the async code: the control plane of each daemon, and the API calls of its users.

use crate::calls::Origin;
use crate::event::Event;
use crate::log;
use crate::world::World;
use client::Client;
use core::time::Duration;
use types::Instant;

/// Tasks that wake each other this often within one instant are in a busy loop.
const MAX_ROUNDS: u32 = 10_000;
/// The deadline of the operator's calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Runs all data threads and tasks until each of them waits for a later event.
    pub(crate) fn run_tasks(&mut self) {
        for _ in 0..MAX_ROUNDS {
            let mut idle = true;
            for n in 0..self.nodes.len() {
                if !self.nodes[n].is_running(self.now) {
                    continue;
                }
                idle &= !self.run_threads(n);
                let process = self.nodes[n].process.as_ref();
                if process.is_some_and(|process| process.executor.is_ready()) {
                    idle = false;
                    self.run_control_plane(n);
                }
            }
            if self.executor.is_ready() {
                idle = false;
                self.run_operator_calls();
            }
            if idle {
                return;
            }
        }
        self.violation("bounds: tasks keep each other busy while no time passes".to_owned());
    }

    /// Polls the tasks of node `n`, and passes on what they have asked for.
    pub(crate) fn run_control_plane(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        let Some(process) = &mut node.process else { return };
        process.executor.run(node.clock.at(self.now), self.now);
        if let Some(deadline) = process.executor.deadline() {
            let at = node.clock.when(deadline).max(self.now);
            if process.alarm.set(self.now, at) {
                let run = node.run;
                self.post(at, Event::Control { node: n, run });
            }
        }
        self.note_log(n);
        self.send_calls();
        self.take_meta_requests(n);
        self.serve_storage(n);
        self.take_data_commands(n);
        self.empty_mailbox();
    }

    /// Polls the operator's calls. Its clock shows true time.
    pub(crate) fn run_operator_calls(&mut self) {
        self.executor.run(Instant(self.now), self.now);
        if let Some(Instant(at)) = self.executor.deadline()
            && self.alarm.set(self.now, at)
        {
            self.post(at.max(self.now), Event::OperatorCalls);
        }
        self.send_calls();
        self.empty_mailbox();
    }

    fn empty_mailbox(&mut self) {
        while let Some(action) = self.mailbox.next() {
            action(self);
        }
    }

    /// Moves what the daemon of node `n` has logged into the trace.
    pub(crate) fn note_log(&mut self, n: usize) {
        for line in log::take() {
            self.note(|| format!("node {}: {line}", n + 1));
        }
    }

    /// Runs `work` on node `n`, and passes its result to `done`. The work freezes and dies with the
    /// node's daemon.
    pub(crate) fn spawn_on<T: Send + 'static>(
        &self,
        n: usize,
        work: impl Future<Output = T> + 'static,
        done: impl FnOnce(&mut Self, T) + Send + 'static,
    ) {
        let Some(process) = &self.nodes[n].process else { return };
        let world = self.mailbox.sender();
        process.executor.spawn(async move {
            let result = work.await;
            world.ask(move |world| done(world, result)).await;
        });
    }

    /// The operator makes a call to the cluster, starting at a random running node. It does nothing
    /// while an earlier call with the same description `what` is in flight. The result is only
    /// logged, because the operator's next round sees it in the state.
    pub(crate) fn request<T>(
        &mut self,
        what: String,
        call: impl AsyncFnOnce(Client) -> Result<T, client::Error> + 'static,
    ) {
        let mut running: Vec<usize> =
            (0..self.nodes.len()).filter(|n| self.nodes[*n].is_running(self.now)).collect();
        if !running.is_empty() {
            let first = self.rng.below(running.len() as u64);
            running.rotate_left(first as usize);
            self.request_at(running, what, call);
        }
    }

    /// Like [`Self::request`], with `nodes` as the client's endpoints.
    pub(crate) fn request_at<T>(
        &mut self,
        nodes: Vec<usize>,
        what: String,
        call: impl AsyncFnOnce(Client) -> Result<T, client::Error> + 'static,
    ) {
        if !self.operator.begin_call(&what) {
            return;
        }
        self.note(|| format!("operator: {what}"));
        let api = self.calls.client(Origin::Administrator, nodes).with_deadline(CALL_TIMEOUT);
        let world = self.mailbox.sender();
        self.executor.spawn(async move {
            let result = call(api).await.map(drop).map_err(|error| error.message());
            let done = move |world: &mut Self| {
                world.note(|| format!("operator: {what}: {result:?}"));
                world.operator.end_call(&what);
            };
            world.ask(done).await;
        });
    }
}
