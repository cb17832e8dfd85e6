//! The simulated cluster and its event loop.

use crate::calls::Calls;
use crate::check::Checks;
use crate::client::Client;
use crate::clock::{Alarm, MS, Time, US};
use crate::counters::{Counter, Counters};
use crate::drive::{DiskId, Drive};
use crate::event::Event;
use crate::executor::Executor;
use crate::mailbox::Mailbox;
use crate::net::{ConnId, Item, Net};
use crate::node::{Death, Node, index};
use crate::operator::Operator;
use crate::queue::Queue;
use crate::rng::Rng;
use crate::threads::ThreadId;
use crate::trace::Trace;
use types::{ClusterId, Instant, NodeId, PoolId};

/// All state of a run: hosts, network, clients, checkers, and the event queue.
pub struct World {
    /// True time.
    pub now: Time,
    pub(crate) queue: Queue<Event>,
    /// Random numbers for disks, processes and the workload.
    pub rng: Rng,
    pub net: Net,
    /// The hosts; node `n` is at `n - 1`.
    pub nodes: Vec<Node>,
    /// All clients, including those that have exited.
    pub clients: Vec<Client>,
    pub operator: Operator,
    /// Runs the operator's calls.
    pub(crate) executor: Executor,
    pub(crate) alarm: Alarm,
    pub(crate) calls: Calls,
    pub(crate) mailbox: Mailbox<Self>,
    pub(crate) devices: crate::devices::Table,
    pub checks: Checks,
    pub trace: Trace,
    pub cluster: ClusterId,
    pub counters: Counters,
    /// Faults, by their number in the plan.
    pub plan: crate::plan::Plan,
    pub(crate) accident: crate::accidents::Stage,
    pub(crate) recovery: crate::accidents::RecoveryCommand,
    /// All faults are healed, and no new ones start.
    pub healing: bool,
    /// All bit rot ever injected.
    pub(crate) corrupted: Vec<crate::faults::Rotten>,
    pub(crate) weak_block: Option<crate::faults::WeakBlock>,
    /// The client of each in-flight request.
    pub(crate) ios: std::collections::BTreeMap<types::IoId, usize>,
    pub(crate) next_io: u64,
}

impl World {
    /// The current time on the clock of node `n`.
    pub(crate) fn local(&self, n: usize) -> Instant {
        self.nodes[n].clock.at(self.now)
    }

    pub(crate) fn drive(&self, at: DiskId) -> &Drive {
        &self.nodes[at.node].drives[at.number]
    }

    pub(crate) fn drive_mut(&mut self, at: DiskId) -> &mut Drive {
        &mut self.nodes[at.node].drives[at.number]
    }

    /// The store on a disk, if its daemon runs and the pool is open.
    pub(crate) fn store(&self, at: DiskId) -> Option<&store::Store> {
        self.nodes[at.node].store(at.number)
    }

    pub(crate) fn disks(&self, node: usize) -> impl Iterator<Item = DiskId> + use<> {
        (0..self.nodes[node].drives.len()).map(move |number| DiskId { node, number })
    }

    /// The disk of `node` with `pool`, or else its first, which may have been swapped.
    pub(crate) fn disk_with(&self, node: usize, pool: PoolId) -> DiskId {
        let number = self.nodes[node].drives.iter().position(|drive| drive.pool == pool);
        DiskId { node, number: number.unwrap_or(0) }
    }

    pub(crate) fn post(&mut self, at: Time, event: Event) {
        self.queue.post(at, event);
    }

    pub(crate) fn after(&mut self, delay: Time, event: Event) {
        self.queue.post(self.now + delay, event);
    }

    pub(crate) fn note(&mut self, text: impl FnOnce() -> String) {
        self.trace.line(self.now, text);
    }

    /// Records a violation, which ends the run.
    pub(crate) fn violation(&mut self, text: String) {
        if self.checks.violations.is_empty() {
            self.note(|| format!("VIOLATION {text}"));
        }
        self.checks.violations.push(text);
    }

    /// Runs until `end` or the first violation.
    pub fn run_until(&mut self, end: Time) {
        let begun = self.now;
        self.run_tasks();
        while self.checks.violations.is_empty() {
            let Some((at, event)) = self.queue.pop(end) else { break };
            self.now = at;
            self.dispatch(event);
            self.run_tasks();
        }
        self.now = self.now.max(end);
        self.counters.count(Counter::Time, self.now - begun);
    }

    /// The node that handles `event`. A frozen node defers it.
    fn addressee(&self, event: &Event) -> Option<usize> {
        match event {
            Event::Disk { thread: ThreadId { node, .. }, .. }
            | Event::Data { thread: ThreadId { node, .. }, .. }
            | Event::Meta { node, .. }
            | Event::Tick { node, .. }
            | Event::Control { node, .. } => Some(*node),
            Event::Raft { to, .. } => Some(*to),
            Event::Call { to, .. } => *to,
            Event::Client { client } => Some(self.clients[*client].node),
            Event::Conn { conn, side } => {
                self.net.conns.get(conn).map(|conn| conn.ends[1 - side].node)
            }
            _ => None,
        }
    }

    fn dispatch(&mut self, event: Event) {
        if let Some(node) = self.addressee(&event)
            && self.nodes[node].frozen > self.now
        {
            return self.nodes[node].miss(event);
        }
        match event {
            Event::Disk { thread, .. }
                if self.nodes[thread.node].hardware.stalls_pool(self.now) =>
            {
                self.after(100 * MS, event)
            }
            Event::Meta { node, .. } if self.nodes[node].hardware.stalls_log(self.now) => {
                self.log_stalls(node);
                self.after(100 * MS, event)
            }
            Event::Disk { thread, run, io } => {
                self.trace.mix(self.now, 1 + thread.node as u64, io);
                if self.is_run(thread.node, run) {
                    self.disk_done(thread, io);
                }
            }
            Event::Data { thread, run } => {
                if self.is_run(thread.node, run) {
                    self.wake_thread(thread);
                }
            }
            Event::Meta { node, run } => {
                if self.is_run(node, run) {
                    self.meta_work(node);
                }
            }
            Event::Tick { node, run } => {
                if self.is_run(node, run) {
                    self.after(self.tick_interval(node), Event::Tick { node, run });
                    self.raft_tick(node);
                }
            }
            Event::Control { node, run } => {
                if self.is_run(node, run) {
                    self.run_control_plane(node);
                }
            }
            Event::OperatorCalls => self.run_operator_calls(),
            Event::Conn { conn, side } => self.conn_due(conn, side),
            Event::ConnTimeout { conn, side, since } => self.time_out_conn(conn, side, since),
            Event::Raft { to, message } => {
                // The length is left out of the hash: it depends on the wording of events in the message.
                self.trace.mix(self.now, 20 + to as u64, 0);
                self.receive_raft(to, message);
            }
            Event::Call { number, .. } => self.deliver_call(number),
            Event::Start { node, run } => {
                if self.nodes[node].run == run {
                    self.start(node);
                }
            }
            Event::Thaw { node } => {
                if self.nodes[node].frozen <= self.now {
                    self.thaw(node);
                    // If only the process was stopped, its kernel has everything ready at once.
                    if self.rng.one_in(2) {
                        self.delay_threads(node);
                    }
                }
            }
            Event::Fault { index } => self.begin_fault(index),
            Event::Heal { index } => self.end_fault(index),
            Event::Client { client } => self.client_due(client),
            Event::Volume { volume } => self.orchestrate(volume),
            Event::Operator => self.operate(),
        }
    }

    /// Unfreezes node `n` and delivers its deferred events.
    pub(crate) fn thaw(&mut self, n: usize) {
        let now = self.now;
        for event in self.nodes[n].thaw(now) {
            self.post(now, event);
        }
    }

    pub(crate) fn is_run(&self, node: usize, run: u64) -> bool {
        let node = &self.nodes[node];
        node.run == run && node.process.is_some()
    }

    /// Called before each output of a state machine, and each operation of a ring. Returns false if the process dies
    /// here.
    pub(crate) fn survives(&mut self, n: usize) -> bool {
        let node = &mut self.nodes[n];
        let Some(death) = node.count_output() else {
            return node.crash_after.is_some() || node.process.is_some();
        };
        self.kill(n, death);
        false
    }

    /// Kills the daemon of node `n`, or cuts its host's power.
    pub(crate) fn kill(&mut self, n: usize, death: Death) {
        let now = self.now;
        let node = &mut self.nodes[n];
        let run = node.run;
        let had_process = node.process.is_some();
        node.end_daemon(now);
        self.thaw(n);
        self.note(|| format!("node {} dies: {death:?}", n + 1));
        if death == Death::Power {
            self.nodes[n].power_off(&mut self.rng);
            self.disks(n).for_each(|at| self.checks.lost_power(at, now));
        } else if had_process {
            self.nodes[n].abandon_io(&mut self.rng);
        }
        self.drop_connections(n, run, death);
        self.drop_calls(n, death);
        self.devices.daemon_died(n, death);
        self.clients_lose_node(n, death);
    }

    /// Closes the connections of a dead process or host.
    fn drop_connections(&mut self, n: usize, run: u64, death: Death) {
        for (conn, side) in self.net.of(n, run) {
            let Some(found) = self.net.conns.get_mut(&conn) else { continue };
            found.ends[side].open = false;
            if death == Death::Kill {
                // The kernel sends the queued data and a FIN, or a reset if the socket had unread
                // data.
                if self.rng.chance(50) {
                    self.net.clear(conn, side);
                    self.send_item(conn, side, Item::Reset);
                } else {
                    self.send_item(conn, side, Item::Fin);
                }
            } else {
                self.net.clear(conn, side);
                let since = self.now;
                let delay = crate::net::USER_TIMEOUT + self.rng.below(3_000) * MS;
                self.after(delay, Event::ConnTimeout { conn, side: 1 - side, since });
            }
            self.net.forget_if_over(conn);
        }
    }

    /// Schedules the start of the daemon on node `n` after `delay`.
    pub(crate) fn start_later(&mut self, n: usize, delay: Time) {
        let run = self.nodes[n].run;
        self.after(delay, Event::Start { node: n, run });
    }

    /// Restarts the daemon of node `n` after a random delay, as systemd would.
    pub(crate) fn restart_later(&mut self, n: usize) {
        let delay = self.rng.between(50, 2_000) * MS;
        self.start_later(n, delay);
    }

    /// Sends on a connection.
    pub(crate) fn send_item(&mut self, conn: ConnId, side: usize, item: Item) {
        if let Some(due) = self.net.send(self.now, conn, side, item) {
            self.post(due, Event::Conn { conn, side });
        }
    }

    fn conn_due(&mut self, conn: ConnId, side: usize) {
        let (item, next) = self.net.deliver(self.now, conn, side);
        if let Some(next) = next {
            self.post(next, Event::Conn { conn, side });
        }
        if let Some(item) = item {
            self.trace.mix(self.now, 40 + side as u64, conn);
            self.receive_item(conn, 1 - side, item);
        }
        self.net.forget_if_over(conn);
    }

    /// Ends a connection at `side` if its peer has been unreachable since `since`.
    fn time_out_conn(&mut self, conn: ConnId, side: usize, since: Time) {
        let Some(found) = self.net.conns.get(&conn) else { return };
        let end = &found.ends[side];
        let peer = &found.ends[1 - side];
        let path = |a, b| self.net.data_cut(a, b) && self.net.path(a, b).since <= since;
        let dead = self.nodes[peer.node].run != peer.run || !self.nodes[peer.node].powered;
        let still = path(end.node, peer.node) || path(peer.node, end.node) || dead;
        if end.open && still {
            self.note(|| format!("connection {conn} timed out at its end {side}"));
            self.net.clear(conn, side);
            self.conn_lost(conn, side);
        }
    }

    /// Called when a path is cut. Schedules the timeouts of its connections.
    pub(crate) fn path_was_cut(&mut self, from: usize, to: usize) {
        let since = self.now;
        for conn in self.net.between(from, to) {
            for side in 0..2 {
                let delay = crate::net::USER_TIMEOUT + self.rng.below(4_000) * MS;
                self.after(delay, Event::ConnTimeout { conn, side, since });
            }
        }
    }

    /// Called when a path is healed. Schedules the retransmissions.
    pub(crate) fn path_was_healed(&mut self, from: usize, to: usize) {
        for (due, conn, side) in self.net.resume(self.now, from, to) {
            self.post(due, Event::Conn { conn, side });
        }
    }

    /// Sends a Raft message, which may be lost, delayed, duplicated or reordered.
    pub(crate) fn send_raft(&mut self, from: usize, to: NodeId, message: Vec<u8>) {
        let to = index(to);
        if to >= self.nodes.len() {
            return;
        }
        let twice = self.net.rng().one_in(100);
        for _ in 0..1 + u32::from(twice) {
            if let Some(mut at) = self.net.message(self.now, from, to) {
                if self.net.rng().one_in(50) {
                    at += self.net.rng().below(300) * MS;
                }
                self.post(at, Event::Raft { to, message: message.clone() });
            }
        }
    }

    /// Time that a disk operation takes.
    pub(crate) fn disk_time(&mut self, at: DiskId, sync: bool) -> Time {
        let slow = self.drive(at).slow;
        let base = if sync {
            300 * US + self.rng.below(3 * MS)
        } else {
            30 * US + self.rng.below(300 * US)
        };
        let spike = if self.rng.one_in(300) { self.rng.below(30 * MS) } else { 0 };
        let slow = if slow > 0 { self.rng.below(slow) } else { 0 };
        base + spike + slow + self.nodes[at.node].hardware.enqueue(self.now)
    }
}

impl Drop for World {
    /// Tasks refer to their executor, so they would otherwise never be freed.
    fn drop(&mut self) {
        self.executor.stop();
        for node in &mut self.nodes {
            node.end_daemon(self.now);
        }
    }
}
