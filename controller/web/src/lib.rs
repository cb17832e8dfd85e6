//! The web UI (docs/tasks/operate/web-ui.md): the static files in `page/`, and the API that they
//! call.
//!
//! It must never show anything as healthy that was not verified recently, accept a token over the
//! network in plain text, or change anything before the cluster has recorded which user requested
//! it.
//!
//! ```text
//!  listen ─► routes ─► login ─┬► observer ─► view     current state, assessed by the crate `health`
//!              │              ├► journal              events and failovers
//!              │              ├► backups              targets, schedules and listings, from Kubernetes
//!            assets           ├► history ─► series    the last hours of each volume's statistics
//!                             └► actions ─► claims    changes, through the control API or Kubernetes
//! ```
#![forbid(unsafe_code)]

mod actions;
mod assets;
mod backups;
mod claims;
mod error;
mod history;
mod journal;
mod listen;
mod login;
mod observer;
mod routes;
mod series;
#[cfg(test)]
mod tests;
mod view;

pub use error::StartError;
pub use listen::Listener;
pub use login::Login;
pub use routes::Site;
