//! The cluster as Prometheus reads it (docs/metrics.md; [why so](../../../docs/decisions/0033-metrics.md)).
//!
//! Nodes count, this gathers when it is scraped: all instances tell the same. It must never tell an old value as a new one:
//! what a node or the leader does not say in time is left out, and that is told.

mod access;
mod cluster;
mod io;
mod nodes;
mod scrape;
mod server;
#[cfg(test)]
mod tests;
mod text;
mod volumes;

pub use access::Access;
pub use server::serve;
