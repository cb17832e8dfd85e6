//! Names what limits a Holdfast volume in a workload, from the counters of its replicators.
//!
//! This is an estimate. The CPU time is that of a whole replicator, and the disk time that of a whole
//! pool, so the I/O of other volumes counts too. The network is what remains.

use serde::Serialize;

/// A resource that is used to this fraction is exhausted.
const SATURATED: f64 = 0.85;
/// A part that takes this fraction of the time takes most of it.
const MOST: f64 = 0.5;

/// What was used while one workload ran once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Usage {
    /// The fraction of the volume's `iops_limit` or `bandwidth_limit`, whichever is higher.
    pub class_limit: f64,
    /// The CPU time of the busiest replicator, in cores. A pool has one data thread.
    pub replicator_cores: f64,
    /// The busy fraction of all CPUs of the pod's node.
    pub node_cpus: f64,
    /// The mean number of requests that the volume was working on.
    pub volume_requests: f64,
    /// The mean number of requests that the busiest pool's disk was working on.
    pub disk_requests: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    Throttled,
    DataThread,
    NodeCpus,
    /// The volume is idle most of the time: the program and the kernel are the limit.
    Application,
    Disk,
    Network,
}

impl Usage {
    /// `None` if there are no rounds.
    pub fn mean(rounds: &[Self]) -> Option<Self> {
        let mut mean = Self::default();
        let count = rounds.len() as f64;
        for round in rounds {
            mean.class_limit += round.class_limit / count;
            mean.replicator_cores += round.replicator_cores / count;
            mean.node_cpus += round.node_cpus / count;
            mean.volume_requests += round.volume_requests / count;
            mean.disk_requests += round.disk_requests / count;
        }
        (!rounds.is_empty()).then_some(mean)
    }

    /// `crosses_network` is true if the workload's requests wait for another node.
    pub fn limit(&self, crosses_network: bool) -> Limit {
        // An exhausted resource delays the completions too, and makes the disk look slow.
        if self.class_limit >= SATURATED {
            Limit::Throttled
        } else if self.replicator_cores >= SATURATED {
            Limit::DataThread
        } else if self.node_cpus >= SATURATED {
            Limit::NodeCpus
        } else if self.volume_requests < MOST {
            Limit::Application
        } else if self.disk_requests >= MOST * self.volume_requests {
            Limit::Disk
        } else if crosses_network {
            Limit::Network
        } else {
            Limit::DataThread
        }
    }
}

impl Limit {
    pub fn name(self) -> &'static str {
        match self {
            Self::Throttled => "the class's I/O limit",
            Self::DataThread => "the data thread's CPU",
            Self::NodeCpus => "the node's CPUs",
            Self::Application => "the application",
            Self::Disk => "the disk",
            Self::Network => "the network",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_what_is_exhausted_or_else_what_takes_most_of_the_time() {
        let waiting = Usage {
            class_limit: 0.0,
            replicator_cores: 0.3,
            node_cpus: 0.2,
            volume_requests: 30.0,
            disk_requests: 3.0,
        };
        let on_disk = Usage { disk_requests: 25.0, ..waiting };
        for (usage, crosses_network, expected) in [
            (waiting, true, Limit::Network),
            (waiting, false, Limit::DataThread),
            (on_disk, true, Limit::Disk),
            (Usage { class_limit: 0.98, ..waiting }, true, Limit::Throttled),
            (Usage { replicator_cores: 0.95, ..on_disk }, true, Limit::DataThread),
            (Usage { node_cpus: 0.95, ..on_disk }, true, Limit::NodeCpus),
            (Usage { volume_requests: 0.2, ..waiting }, true, Limit::Application),
        ] {
            assert_eq!(usage.limit(crosses_network), expected, "{usage:?}");
        }
    }
}
