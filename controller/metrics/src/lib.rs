//! The Prometheus exporter for the whole cluster (docs/reference/metrics.md,
//! docs/internals/decisions/monitoring.md).
//!
//! The nodes keep the counters, and this crate collects them on each scrape, so all instances
//! export the same values. It must never export an old value as current: if a node or the leader
//! does not respond in time, its metrics are omitted and a success metric is 0. Only the findings
//! are older, because they come from the latest round of the crate `monitor`.
#![forbid(unsafe_code)]

mod access;
mod cluster;
mod findings;
mod io;
mod nodes;
#[cfg(test)]
mod reference;
mod scrape;
mod server;
mod space;
#[cfg(test)]
mod tests;
mod text;
mod volumes;

pub use access::Access;
pub use listener::bind;
pub use server::serve;
