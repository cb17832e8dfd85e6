//! Kubernetes access shared by the failover controller and the admission webhook: API calls with
//! timeouts, watch caches, Events, and reduced views of nodes, pods and PersistentVolumes.
//!
//! This crate makes no decisions.
#![forbid(unsafe_code)]

mod affinity;
mod api;
mod cache;
mod decode;
mod event;
mod guards;
mod provisioning;
mod state;
mod views;

pub use affinity::{AllowedNodes, PINNED_NODE, names_its_node, unpin};
pub use api::{CallError, ConnectError, Deletion, Kubernetes};
pub use cache::Cache;
pub use decode::{Decoded, parse_untyped};
pub use event::{EventSpec, EventTarget};
pub use guards::{Guard, Guards, Versioned};
pub use state::{Published, View, Volumes, can_serve, is_down, is_up};
pub use views::{
    Backing, ClaimView, Claims, FENCED_TAINT, HealthLabels, NodeView, Phase, PodId, PodView,
    Reclaim, TaintView, VolumeView,
};
