//! Kubernetes access for every program that runs in a pod (docs/internals/decisions/programs.md).
//!
//! [`Kubernetes`] is the client, and [`Objects`] has its typed calls. On top of them are watch caches,
//! Events, and the reduced views of nodes, pods and PersistentVolumes that failover and placement use.
//!
//! This crate makes no decisions.
#![forbid(unsafe_code)]

mod affinity;
mod api;
mod cache;
mod connection;
mod decode;
mod error;
mod event;
mod guards;
mod objects;
mod patch;
mod provisioning;
mod refusals;
mod state;
mod views;

pub use affinity::{AllowedNodes, PINNED_NODE, names_its_node, unpin};
pub use api::Deletion;
pub use cache::Cache;
pub use connection::Kubernetes;
pub use decode::{Decoded, Identity};
pub use error::{CallError, ConnectError};
pub use event::{EventSpec, EventTarget};
pub use guards::{Guard, Guards, Versioned};
pub use objects::{Kind, Objects};
pub use refusals::{PodRole, Refusals};
pub use state::{Published, View, Volumes, can_serve, is_down, is_up};
pub use views::{
    Backing, ClaimView, Claims, FENCED_TAINT, HealthLabels, NodeView, Phase, PodId, PodView,
    Reclaim, SharedService, TaintView, VolumeView,
};
