//! Connects a command to its cluster. Every command runs in this process, with a [`target::Target`].
//!
//! Endpoints are dialled directly. On Kubernetes, the connections pass through a pod
//! (docs/internals/decisions/authorization.md):
//!
//! ```text
//! holdfast ─▶ kubectl exec ─▶ holdfast relay, in a node's pod ─▶ the control port of any node
//!    └─────────────────── TLS with the user's own certificate ───────────────────┘
//! ```
//!
//! The user's key must never leave this process, and no node may decide which CA is trusted.
//!
//! Reading order: `target`, `session`, then `certificate` and `relay`.

pub(crate) mod api;
pub(crate) mod ca;
pub(crate) mod certificate;
pub(crate) mod hedge;
pub(crate) mod kubectl;
pub(crate) mod own_pods;
pub(crate) mod relay;
mod session;
pub mod target;
