//! Rejoining and forced recovery (R32). Mirrors the daemon's `control::recovery`. Nodes keep their
//! ids, so no node ever replaces another.

use super::call::{Call, Rejoin};
use super::requests::After;
use crate::counters::Counter;
use crate::meta::MetaInput;
use crate::world::World;
use core::time::Duration;
use metadata::{Change, Command, Input, Lineage, State, Suspension, generation};
use policy::recovery::{Inventory, Request, plan};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

impl World {
    /// Why the daemon of node `n` takes no part in Raft, if it runs and does not.
    pub(crate) fn suspension(&self, n: usize) -> Option<Suspension> {
        self.nodes[n].process.as_ref().and_then(|_| self.nodes[n].raft.suspension())
    }

    /// Whether node `from` would get an answer from node `to` now.
    pub(crate) fn can_call(&self, from: usize, to: usize) -> bool {
        let cut = self.net.control_cut(from, to) || self.net.control_cut(to, from);
        !cut && self.nodes[to].is_running(self.now)
    }

    /// Tells Raft how far node `n` had come according to its pools.
    pub(crate) fn check_log_against_pool(&mut self, n: usize) {
        if let Some(applied) = self.disks(n).filter_map(|at| Some(self.catalog(at)?.applied)).max()
        {
            self.meta_input(n, MetaInput::Step(Input::ExpectIndex(applied)));
        }
    }

    /// Asks the other nodes for their terms, unless node `n` follows a leader.
    pub(super) fn watch_generation(&mut self, n: usize) {
        let Some(process) = &self.nodes[n].process else { return };
        let status = process.meta.status();
        let ours = generation::of(status.term);
        let of = |other: usize| generation::of(self.nodes[other].raft.term());
        let leader = status.leader.map(crate::node::index).filter(|leader| *leader != n);
        if leader.is_some_and(|at| self.can_call(n, at) && of(at) == ours) {
            return;
        }
        let later = (0..self.nodes.len()).filter(|at| self.can_call(n, *at) && of(*at) > ours);
        let successors =
            later.filter(|at| self.lineage(*at).includes(self.lineage(n).generation()));
        if let Some(term) = successors.map(|other| self.nodes[other].raft.term()).max() {
            self.meta_input(n, MetaInput::Step(Input::ObserveTerm(term)));
        }
    }

    /// Asks for a new log if node `n` is suspended. Only a leader answers.
    pub(super) fn rejoin_when_suspended(&mut self, n: usize) {
        let Some(reason) = self.suspension(n) else { return };
        let Some(info) = self.node_info(n) else { return };
        let Some(number) =
            self.control(n).map(|control| control.rejoin.begin(&mut control.requests))
        else {
            return;
        };
        let request = Rejoin {
            from: (n, self.nodes[n].run, number),
            info,
            term: self.nodes[n].raft.term(),
            generation: self.lineage(n).generation(),
            rolled_back: reason == Suspension::RolledBack,
        };
        self.note(|| format!("node {} asks to rejoin: {reason:?}", n + 1));
        for to in 0..self.nodes.len() {
            self.send_call(n, to, Call::Rejoin(Box::new(request.clone())));
        }
    }

    /// Takes the next step of a rejoin on the leader `n`. The caller repeats its request.
    pub(super) fn admit(
        &mut self,
        n: usize,
        Rejoin { from, info, term, rolled_back, generation }: Rejoin,
    ) {
        let Some(process) = &self.nodes[n].process else { return };
        let Some(leading) = process.control.leading.as_ref().filter(|leading| leading.current)
        else {
            return;
        };
        let state = process.meta.state();
        let node = info.node;
        if generation::of(term) > generation::of(leading.term)
            || !state.lineage.includes(generation)
            || state.removed_nodes.contains(&node)
        {
            return;
        }
        if !state.nodes.contains_key(&node) {
            self.propose(n, Command::RegisterNode(info), COMMAND_TIMEOUT, After::Nothing);
        } else if state.membership.contains(node) {
            let rejoin = Command::Rejoin {
                node,
                rolled_back,
                boots: info.pools.iter().map(|pool| pool.boot).collect(),
            };
            self.propose(n, rejoin, COMMAND_TIMEOUT, After::Admit(from));
        } else if let Some(ticket) = self.operator_ticket(n) {
            self.meta_input(n, MetaInput::Change(ticket, Change::AddLearner(node)));
        }
    }

    /// Replaces the log of node `n` with the leader's answer to its request `number`.
    pub(super) fn admitted(&mut self, n: usize, number: u64, state: Box<State>) {
        if self.control(n).is_some_and(|control| control.rejoin.end(number)) {
            self.note(|| format!("node {} rejoins at index {}", n + 1, state.applied));
            self.counters.count(Counter::Rejoins, 1);
            self.meta_input(n, MetaInput::Step(Input::Reset(state)));
        }
    }

    fn lineage(&self, n: usize) -> Lineage {
        self.inventory(n).map(|inventory| inventory.lineage().clone()).unwrap_or_default()
    }

    fn inventory(&self, n: usize) -> Option<Inventory> {
        let process = self.nodes[n].process.as_ref()?;
        let status = process.meta.status();
        let catalog = |at| Some((self.pool_id(at), self.catalog(at)?));
        Some(Inventory {
            info: self.node_info(n)?,
            term: status.term,
            suspended: status.suspended.is_some(),
            state: State::clone(process.meta.state()),
            catalogs: self.disks(n).filter_map(catalog).collect(),
            replicas: self.nodes[n]
                .stores()
                .map(|store| (store.stats().pool, store.replicas()))
                .collect(),
        })
    }

    /// Runs `holdfast cluster recover --yes` on node `here`, which reaches the nodes `running`.
    pub(crate) fn recover_cluster(&mut self, here: usize, running: &[usize]) {
        let survivors: Vec<_> = running.iter().filter_map(|n| self.inventory(*n)).collect();
        match plan(&survivors, &Request { here: self.nodes[here].id, ..Request::default() }) {
            Ok(plan) => {
                for Inventory { info, state, replicas, .. } in &survivors {
                    self.note(|| {
                        format!("node {} at {} has {replicas:?}", info.node, state.applied)
                    });
                }
                self.note(|| format!("node {} recovers the cluster: {:?}", here + 1, plan.volumes));
                let reset = Input::Reset(Box::new(plan.state.clone()));
                self.checks.recovery.announce(plan);
                self.meta_input(here, MetaInput::Step(reset));
            }
            Err(error) => self.note(|| format!("node {} refuses to recover: {error}", here + 1)),
        }
    }
}
