//! The control plane of a node. The daemon and the simulator run this same code
//! (docs/internals/decisions/testing.md).
//!
//! It makes no decision that belongs to Raft, and touches volume data only to export and import
//! images. It proposes commands, watches the applied state, and instructs the data threads.
//!
//! Each folder is a subject, whose `mod.rs` says what it decides and what it may change. Start with
//! `plane.rs`, which connects them.
//!
//! A seed must replay exactly. So the host comes in through [`Parts`], timers, tasks and ids come from
//! [`runtime`], and each `select!` is `biased`.
#![forbid(unsafe_code)]

mod access;
mod attach;
mod clock;
mod config;
mod convert;
mod events;
mod export;
mod heartbeat;
mod leader;
mod node;
mod plane;
mod pools;
pub mod raft;
mod recovery;
mod reports;
mod rpc;
mod shares;
mod snapshots;
mod status;
mod steps;

pub use access::{Caller, Duplicate};
pub use attach::{Device, DeviceUsers, Devices, Frontend, InheritedDevice};
pub use config::{Config, PoolConfig};
pub use events::Events;
pub use export::DataStream;
pub use node::{Node, Proposer};
pub use plane::{ControlPlane, Parts, RunError};
pub use pools::{DiskError, Gauge, RecoveredPool, Space, Storage};
pub use reports::Paths;
pub use status::{CommandError, data_status};
