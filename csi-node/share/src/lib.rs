//! Shared volumes on one node: its NFS mounts, the NFS servers that it runs, and the relay between
//! them (R35, docs/internals/decisions/shared-volumes.md).
//!
//! ```text
//!  client node                                     serving node (also a client)
//!  kernel ─▶ 127.0.0.1:2049 ─▶ uplink ══ TLS ══▶ exports ─▶ 127.0.0.1:2049 ─▶ Ganesha ─▶ volume
//!  └─ the session's namespace ─┘                            └─ the server's namespace ─┘
//! ```
//!
//! Raft decides who is a client and who serves, and `supervisor` makes the node match. A session that
//! has ended must never reach a server, and its mounts must fail instead of hanging.
//!
//! This process carries the requests of its own NFS mounts. It must therefore never wait for their
//! writeback, which no signal interrupts: it could not exit, and no successor could take over.
//!
//! Reading order: `shares`, `supervisor`, `session`, `uplink`, `server`, `exports`, `records`.
#![forbid(unsafe_code)]

mod config;
mod error;
mod exports;
mod ganesha;
mod mounts;
mod protocol;
mod records;
mod rpc;
mod server;
mod session;
mod shares;
mod shutdown;
mod stopped_pods;
mod supervisor;
#[cfg(test)]
mod tests;
mod threads;
mod uplink;
mod view;

pub use config::{Config, Filesystems, PORT};
pub use error::Error;
pub use mounts::detach;
pub use session::{State, Status};
pub use shares::{Shares, Stage};
