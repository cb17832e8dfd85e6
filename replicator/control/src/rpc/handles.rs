//! The parts to which the services pass their calls.

use crate::access::Identities;
use crate::attach::Attacher;
use crate::heartbeat::Heartbeat;
use crate::node::Node;
use crate::pools::Pools;
use crate::recovery::Recovery;
use crate::reports::Heartbeats;
use crate::reports::Paths;
use crate::shares::Shares;
use crate::snapshots::Snapshots;
use client::api::Diagnostics;
use data::DataHandle;
use std::sync::Arc;

/// Collects the host's part of a support archive. It may block.
pub(crate) type Diagnose = Arc<dyn Fn() -> Diagnostics + Send + Sync>;

/// A service can call a part's functions, but cannot reach its state.
#[derive(Clone)]
pub(crate) struct Handles {
    pub node: Arc<Node>,
    pub data: DataHandle,
    pub identities: Arc<Identities>,
    pub heartbeats: Arc<Heartbeats>,
    pub paths: Arc<Paths>,
    pub pools: Arc<Pools>,
    pub attacher: Arc<Attacher>,
    pub shares: Arc<Shares>,
    pub snapshots: Arc<Snapshots>,
    pub heartbeat: Arc<Heartbeat>,
    pub recovery: Arc<Recovery>,
    pub diagnostics: Diagnose,
}
