//! The failover controller. When a node is down, it has Raft fence the volumes of the pods that can
//! move, and makes Kubernetes start those pods elsewhere, instead of after the several minutes that
//! Kubernetes would wait. All other pods keep their volumes, and pause until the node returns.
//!
//! It must never delete a pod with a volume before Raft has made that safe (R7). A pod is
//! deleted only when the cluster, read at the leader behind a read index, reports that its node is
//! down and that **every** Holdfast volume of the pod has left that node: fenced and sealed by a
//! surviving replica, attached elsewhere, or detached. A process that keeps running on the down
//! node can then neither write nor read.
//!
//! ```text
//!            observe                         decide (pure)                act
//!  GetCluster at the leader  ┐                                  ┌ taint holdfast.dev/fenced
//!  pods of the down nodes    ├─► observed + memory + now ─► …  ─┤ FenceVolume; DELETE pod, grace 0, UID
//!  Kubernetes' nodes, PVs    │                                  │ emit Events
//!  GetNode of nodes that are up                                 └ evict DNS and webhook; untaint, remove node
//! ```
//!
//! There is no leader election. Every action is idempotent (a node has the taint at most once, a
//! deletion names the pod's UID, and an Event's name is derived from its content), so concurrent
//! instances do no harm. The instance on the Raft leader's node acts immediately, and the others
//! act if the work is still pending after [`STANDBY_DELAY`]. Nothing is persisted: after a restart
//! the controller rebuilds its memory by observing.
//!
//! # Permissions
//!
//! The ServiceAccount needs these cluster-wide permissions:
//!
//! | group | resources | verbs |
//! |---|---|---|
//! | "" | nodes | get, list, watch, patch |
//! | "" | pods | list, watch, delete |
//! | "" | persistentvolumes | list, watch, patch |
//! | "" | persistentvolumeclaims/status | patch |
//! | discovery.k8s.io | endpointslices, only `default/kubernetes` | list |
//! | events.k8s.io | events | create |
#![forbid(unsafe_code)]

mod act;
mod api_servers;
mod blocked;
mod decide;
mod follow;
mod health;
mod mirror;
mod notices;
mod observe;
mod removal;
mod taints;
mod wakeups;
mod watches;

pub use act::{Failover, Settings};
pub use decide::{Memory, decide};
pub use follow::follow;
pub use mirror::Mirror;
pub use observe::Observed;

use core::time::Duration;

/// An instance that is not on the leader's node acts when the work has been pending for this long.
const STANDBY_DELAY: Duration = Duration::from_secs(2);
/// After a volume is fenced, no second failover is started for it for this long.
const HYSTERESIS: Duration = Duration::from_secs(60);
/// Default for how long a node must be down and absent from Kubernetes before it is removed from
/// the cluster.
pub const DEFAULT_REMOVAL_DELAY: Duration = Duration::from_secs(600);
/// Interval between attempts to remove a node, whose replicas may have to be rebuilt elsewhere
/// first (R27).
const REMOVAL_RETRY_INTERVAL: Duration = Duration::from_secs(30);
