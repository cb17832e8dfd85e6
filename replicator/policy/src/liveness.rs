//! The leader's failure detector: decides from heartbeat times when a node is down.
//!
//! It only determines when a failover starts (R6, R7). Safety never depends on it (R8).

use core::time::Duration;
use metadata::Predecessor;
use std::collections::BTreeMap;
use types::{FailureTimeout, Instant, NodeId, Timeouts};

// These periods suit the default failure timeout, and shrink with a shorter one.

/// Interval of heartbeats from every node to the leader.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);
/// Without a leader for this long, the cluster had no quorum. Electing a successor takes less.
const QUORUM_OUTAGE: Duration = Duration::from_millis(2500);
/// If the leader itself did not run for this long (stopped, suspended or starved), it cannot know
/// whether the other nodes were silent. It then restarts all timers, as a new leader does.
pub const STALL_THRESHOLD: Duration = Duration::from_secs(1);
/// The least time that a former leader gets to find its successor, however long the election took. It may
/// only have been waiting for the disk of its log.
const SUCCESSION_GRACE: Duration = HEARTBEAT_INTERVAL.saturating_mul(2);

/// Remembers when a node last found the cluster without a quorum.
#[derive(Debug, Default)]
pub struct QuorumHistory {
    had_leader: bool,
    leaderless_since: Option<Instant>,
    outage_ended: Option<Instant>,
}

impl QuorumHistory {
    /// Records whether this node knows a leader. Call it whenever that changes.
    pub fn observe(&mut self, has_leader: bool, pace: FailureTimeout, now: Instant) {
        if !has_leader {
            if self.had_leader && self.leaderless_since.is_none() {
                self.leaderless_since = Some(now);
            }
        } else if let Some(since) = self.leaderless_since.take()
            && now.since(since) >= pace.scale(QUORUM_OUTAGE)
        {
            self.outage_ended = Some(now);
        }
        self.had_leader = has_leader;
    }

    /// The failure detector for a term that begins `now`. After an outage, the first two nodes
    /// that find each other must not fence the third, whose port comes up a little later.
    #[must_use]
    pub fn monitor(
        &self,
        timeouts: &Timeouts,
        predecessor: Option<Predecessor>,
        now: Instant,
    ) -> Monitor {
        let reconnected = self.outage_ended.map(|at| at.after(timeouts.reconnect));
        let monitor = Monitor { own_timeout: timeouts.node, ..Monitor::new(now) };
        match reconnected.filter(|at| *at >= now) {
            Some(expected) => Monitor { expected, ..monitor },
            None => Monitor { predecessor, ..monitor },
        }
    }
}

/// The heartbeat timers of one term of leadership.
#[derive(Debug)]
pub struct Monitor {
    heard: BTreeMap<NodeId, Instant>,
    /// Nodes that have announced a restart, and when their grace period ends. No node is in both
    /// maps.
    grace_until: BTreeMap<NodeId, Instant>,
    /// When all timers were last restarted. No node counts as silent before this, but the `predecessor`.
    since: Instant,
    looked: Instant,
    /// When the silence of a node that has not contacted this leader begins to count.
    expected: Instant,
    /// The former leader, which was silent before `since` already. A stall of this leader clears it.
    predecessor: Option<Predecessor>,
    /// This node's own setting, and the cluster's, which overrides it.
    own_timeout: Duration,
    cluster_timeout: Option<FailureTimeout>,
}

impl Monitor {
    /// Starts the timers of all nodes at `now`, for a new leader (R6).
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self {
            heard: BTreeMap::new(),
            grace_until: BTreeMap::new(),
            since: now,
            looked: now,
            expected: now,
            predecessor: None,
            own_timeout: Timeouts::DEFAULT.node,
            cluster_timeout: None,
        }
    }

    /// Follows [`metadata::State::failure_timeout`].
    pub fn set_timeout(&mut self, timeout: Option<FailureTimeout>) {
        self.cluster_timeout = timeout;
    }

    fn timeout(&self) -> Duration {
        self.cluster_timeout.map_or(self.own_timeout, FailureTimeout::duration)
    }

    fn scale(&self, period: Duration) -> Duration {
        self.cluster_timeout.map_or(period, |timeout| timeout.scale(period))
    }

    /// Records a heartbeat from `node`.
    pub fn heard(&mut self, node: NodeId, now: Instant) {
        self.grace_until.remove(&node);
        self.heard.insert(node, now);
    }

    /// Records that `node` is restarting, so that its silence is ignored until `until`. Its next
    /// heartbeat ends the grace period.
    pub fn grant_grace_period(&mut self, node: NodeId, until: Instant) {
        self.heard.remove(&node);
        self.grace_until.insert(node, until);
    }

    /// Whether `node` has announced a restart, and has neither returned nor become [silent](Self::is_silent).
    #[must_use]
    pub fn is_restarting(&self, node: NodeId, now: Instant) -> bool {
        self.grace_until.contains_key(&node) && !self.is_silent(node, now)
    }

    /// Whether `node` has sent a heartbeat `within` this time, and has not announced a restart.
    pub(crate) fn is_running(&self, node: NodeId, now: Instant, within: Duration) -> bool {
        self.heard.get(&node).is_some_and(|at| now.since(*at) < within)
    }

    /// Whether `node` has sent a heartbeat after `since`. Neither the start nor the end of a grace
    /// period counts as one.
    #[must_use]
    pub fn heard_since(&self, node: NodeId, since: Instant) -> bool {
        self.heard.get(&node).is_some_and(|heard| since < *heard)
    }

    /// When the silence of `node` began, if it has contacted this leader.
    fn silent_from(&self, node: NodeId) -> Option<Instant> {
        self.heard.get(&node).or_else(|| self.grace_until.get(&node)).copied()
    }

    /// How long `node` has been silent.
    #[must_use]
    pub fn silence(&self, node: NodeId, now: Instant) -> Duration {
        match self.silent_from(node) {
            Some(from) => now.since(from.max(self.since)),
            None => now.since(self.expected.max(self.since)) + self.silence_before_term(node),
        }
    }

    fn silence_before_term(&self, node: NodeId) -> Duration {
        let Some(former) = self.predecessor.filter(|former| former.node == node) else {
            return Duration::ZERO;
        };
        former.silence.min(self.timeout().saturating_sub(self.scale(SUCCESSION_GRACE)))
    }

    /// Like [`Self::silence`], but `None` for a node that has never contacted this leader.
    #[must_use]
    pub fn silence_since_heartbeat(&self, node: NodeId, now: Instant) -> Option<Duration> {
        self.silent_from(node).map(|from| now.since(from))
    }

    /// Whether `node` has been silent for the failure timeout.
    #[must_use]
    pub fn is_silent(&self, node: NodeId, now: Instant) -> bool {
        self.silence(node, now) >= self.timeout()
    }

    /// Those of `nodes` that are [silent](Self::is_silent). Call it several times a second.
    pub fn silent(&mut self, nodes: impl IntoIterator<Item = NodeId>, now: Instant) -> Vec<NodeId> {
        if now.since(self.looked) > self.scale(STALL_THRESHOLD) {
            self.since = now;
            self.predecessor = None;
        }
        self.looked = now;
        nodes.into_iter().filter(|node| self.is_silent(*node, now)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Time in milliseconds since boot, for tables.
    fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Polls every 100 ms up to `until` (ms). Each of `beats` is (node, from, to), and sends a
    /// heartbeat every 300 ms. Returns when each node was first reported as down.
    fn run(until: u64, beats: &[(u64, u64, u64)], pause: Option<(u64, u64)>) -> Vec<(u64, u64)> {
        let mut monitor = Monitor::new(at(0));
        let mut lost = Vec::new();
        for now in (0..=until).step_by(100) {
            if pause.is_some_and(|(from, to)| now > from && now < to) {
                continue;
            }
            for (node, from, to) in beats {
                if now % 300 == 0 && now >= *from && now < *to {
                    monitor.heard(NodeId(*node), at(now));
                }
            }
            for node in monitor.silent(NODES, at(now)) {
                if lost.iter().all(|(known, _)| *known != node.0) {
                    lost.push((node.0, now));
                }
            }
        }
        lost
    }

    #[test]
    fn node_is_down_after_missing_heartbeats() {
        let always = (1, 0, u64::MAX);
        type Row<'a> = (&'a str, u64, &'a [(u64, u64, u64)], Option<(u64, u64)>, &'a [(u64, u64)]);
        let rows: &[Row<'_>] = &[
            (
                "all nodes send heartbeats",
                10_000,
                &[always, (2, 0, u64::MAX), (3, 0, u64::MAX)],
                None,
                &[],
            ),
            (
                "one is cut off at 2 s",
                10_000,
                &[always, (2, 0, 2_000), (3, 0, u64::MAX)],
                None,
                &[(2, 4_800)],
            ),
            ("one never sends one", 3_500, &[always, (2, 0, u64::MAX)], None, &[(3, 3_000)]),
            (
                "a short silence",
                10_000,
                &[always, (2, 0, 2_000), (2, 4_600, u64::MAX), (3, 0, u64::MAX)],
                None,
                &[],
            ),
            (
                "after a stall the leader gives every node another 3 s",
                9_900,
                &[always, (2, 0, 2_000), (3, 0, u64::MAX)],
                Some((2_000, 7_000)),
                &[],
            ),
            (
                "after a stall the silent node is still detected",
                12_000,
                &[always, (2, 0, 2_000), (3, 0, u64::MAX)],
                Some((2_000, 7_000)),
                &[(2, 10_000)],
            ),
        ];
        for (name, until, beats, pause, expected) in rows {
            assert_eq!(&run(*until, beats, *pause), expected, "{name}");
        }
    }

    #[test]
    fn restarting_node_is_down_only_after_its_grace_period() {
        let node = NodeId(2);
        let mut monitor = Monitor::new(at(0));
        monitor.heard(node, at(1_000));
        monitor.grant_grace_period(node, at(16_000));
        let lost = |monitor: &Monitor, now| monitor.is_silent(node, at(now));
        assert!(!lost(&monitor, 15_000) && !lost(&monitor, 18_900));
        assert!(lost(&monitor, 19_000), "it did not come back");
        assert!(monitor.is_restarting(node, at(18_900)));
        assert!(!monitor.is_restarting(node, at(19_000)));
        // The node came back and then went silent again: the grace period no longer applies.
        monitor.heard(node, at(5_000));
        assert!(!monitor.is_restarting(node, at(5_000)));
        assert!(lost(&monitor, 8_000));
    }

    #[test]
    fn nodes_get_time_to_reconnect_only_after_a_loss_of_quorum() {
        let timeouts = Timeouts { node: Duration::from_secs(5), ..Timeouts::DEFAULT };
        for (name, had_leader, leaderless, down) in [
            ("an election", true, 19_000, 25_000),
            ("an outage", true, 10_000, 35_000),
            ("a start", false, 10_000, 25_000),
        ] {
            let mut history = QuorumHistory::default();
            for (has_leader, ms) in
                [(had_leader, 0), (false, leaderless), (false, 19_500), (true, 20_000)]
            {
                history.observe(has_leader, FailureTimeout::DEFAULT, at(ms));
            }
            let mut monitor = history.monitor(&timeouts, None, at(20_000));
            assert_eq!(
                [down - 1, down].map(|ms| monitor.is_silent(NodeId(2), at(ms))),
                [false, true],
                "{name}"
            );
            monitor.heard(NodeId(2), at(21_000));
            assert!(monitor.is_silent(NodeId(2), at(26_000)), "{name}");
        }
    }

    /// When `node` is down, in milliseconds, for a leader that was elected at 10 s.
    fn down_after_election(monitor: &mut Monitor, node: NodeId) -> Option<u64> {
        (10_000..30_000).step_by(100).find(|now| !monitor.silent([node], at(*now)).is_empty())
    }

    fn former_leader(silent_ms: u64) -> Option<Predecessor> {
        Some(Predecessor { node: NodeId(1), silence: Duration::from_millis(silent_ms) })
    }

    #[test]
    fn former_leaders_silence_counts_from_its_last_message() {
        let fast = Some(FailureTimeout::FAST);
        for (name, timeout, silent_ms, node, down) in [
            ("the former leader", None, 1_400, 1, 11_600),
            ("another node", None, 1_400, 2, 13_000),
            ("a slow election", None, 3_500, 1, 10_600),
            ("the former leader, fast", fast, 400, 1, 10_600),
            ("another node, fast", fast, 400, 2, 11_000),
            ("a slow election, fast", fast, 1_100, 1, 10_200),
            ("a long timeout", Some(FailureTimeout(8)), 1_400, 1, 16_600),
        ] {
            let history = QuorumHistory::default();
            let mut monitor =
                history.monitor(&Timeouts::DEFAULT, former_leader(silent_ms), at(10_000));
            monitor.set_timeout(timeout);
            assert_eq!(down_after_election(&mut monitor, NodeId(node)), Some(down), "{name}");
        }
    }

    #[test]
    fn former_leader_gets_its_full_time_after_an_outage_or_a_heartbeat() {
        let mut history = QuorumHistory::default();
        let mut monitor = history.monitor(&Timeouts::DEFAULT, former_leader(2_000), at(10_000));
        monitor.heard(NodeId(1), at(10_000));
        assert_eq!(down_after_election(&mut monitor, NodeId(1)), Some(13_000));

        for (has_leader, ms) in [(true, 0), (false, 1_000), (true, 10_000)] {
            history.observe(has_leader, FailureTimeout::DEFAULT, at(ms));
        }
        let mut monitor = history.monitor(&Timeouts::DEFAULT, former_leader(10_000), at(10_000));
        assert_eq!(down_after_election(&mut monitor, NodeId(1)), Some(23_000));
    }

    #[test]
    fn new_leader_restarts_all_timers() {
        let mut monitor = Monitor::new(at(50_000));
        assert_eq!(monitor.silent(NODES, at(50_900)), []);
        assert_eq!(monitor.silence(NodeId(1), at(50_900)), Duration::from_millis(900));
        assert_eq!(
            monitor.silence_since_heartbeat(NodeId(1), at(50_900)),
            None,
            "no heartbeat yet"
        );
        monitor.heard(NodeId(1), at(51_000));
        let word = monitor.silence_since_heartbeat(NodeId(1), at(54_000));
        assert_eq!(word, Some(Duration::from_secs(3)));
    }

    #[test]
    fn each_period_ends_at_its_exact_length() {
        let node = NodeId(2);
        let mut monitor = Monitor::new(at(0));
        monitor.heard(node, at(0));
        let second = Duration::from_secs(1);
        assert_eq!([999, 1_000].map(|ms| monitor.is_running(node, at(ms), second)), [true, false]);

        // A gap of more than a second between two looks is a stall of the leader.
        for (ms, silence_ms) in [(1_000, 1_000), (2_001, 0)] {
            monitor.silent([node], at(ms));
            assert_eq!(monitor.silence(node, at(ms)), Duration::from_millis(silence_ms));
        }

        for (leaderless_ms, is_outage) in [(2_499, false), (2_500, true)] {
            let mut history = QuorumHistory::default();
            for (has_leader, ms) in [(true, 0), (false, 0), (true, leaderless_ms)] {
                history.observe(has_leader, FailureTimeout::DEFAULT, at(ms));
            }
            assert_eq!(history.outage_ended.is_some(), is_outage, "{leaderless_ms} ms");
        }
    }
}
