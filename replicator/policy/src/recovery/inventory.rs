//! The input, the result and the errors of planning a forced recovery.

use metadata::{Catalog, Lineage, NodeInfo, State};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use store::ReplicaInfo;
use thiserror::Error;
use types::{NodeId, PoolId, VolumeId};

/// All that one running node knows about the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Inventory {
    /// Lists only the pools that are open.
    pub info: NodeInfo,
    /// Its Raft term.
    pub term: u64,
    /// Whether it takes no part in Raft.
    pub suspended: bool,
    /// Its applied state, which may be old or empty.
    pub state: State,
    /// The catalog of each pool that has one.
    pub catalogs: BTreeMap<PoolId, Catalog>,
    /// The replicas in each pool.
    pub replicas: BTreeMap<PoolId, Vec<ReplicaInfo>>,
}

impl Inventory {
    /// The lineage of the node's data. Its pools still know that when its log does not.
    #[must_use]
    pub fn lineage(&self) -> &Lineage {
        let newest = self.catalogs.values().max_by_key(|catalog| catalog.applied);
        let newer = newest.filter(|catalog| catalog.applied > self.state.applied);
        newer.map_or(&self.state.lineage, |catalog| &catalog.lineage)
    }
}

/// What becomes of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It continues with every flushed write.
    Intact,
    /// It continues from replicas that cannot be proved to be the newest.
    Unproved,
    /// No survivor has an in-sync replica. It waits for one to return, or for a salvage.
    Unavailable,
}

/// What a recovery does with one volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumePlan {
    pub volume: VolumeId,
    pub fate: Fate,
    /// Remarks for the operator, as clauses.
    pub notes: Vec<String>,
}

/// A forced recovery that has not been carried out yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The first state of the new generation.
    pub state: State,
    /// The volumes that have not been deleted.
    pub volumes: Vec<VolumePlan>,
    /// The names of the running nodes on the side of a split brain that is not kept.
    pub superseded: Vec<String>,
}

/// Why a recovery is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecoveryError {
    #[error(
        "the cluster needs no recovery: {running} of its {voters} voters are running with their \
         Raft logs, which is a quorum; see `holdfast status`"
    )]
    HasQuorum { running: usize, voters: usize },
    #[error("nodes {0} and {1} have the same id, name or pool; stop the one that is a clone")]
    Duplicate(NodeId, NodeId),
    #[error(
        "no running node has a Raft log or a pool that describes the cluster; connect the pools' \
         disks and start their nodes"
    )]
    NothingFound,
    #[error(
        "{0} and {1} were recovered separately, and either may have the newer data; choose with \
         `holdfast cluster recover --keep {0}` or `--keep {1}`"
    )]
    SplitBrain(String, String),
    #[error(
        "--keep is not accepted, because no running node was recovered separately from that one; \
         see `holdfast status`"
    )]
    NoSplitBrain,
    #[error("the release on node {0} does not support cluster version {1}; update that node first")]
    Version(String, metadata::ClusterVersion),
    #[error(
        "--prefer {volume}={node} is not accepted; accepted: a volume that is listed as unproved, \
         and a running node with a replica of it"
    )]
    BadPreference { volume: String, node: String },
}
