//! What nodes report to the leader, and what it answers. Several parts share these tables.
//!
//! They are only in memory, and change nothing by themselves. The decisions that the leader's table
//! returns are those of [`policy::leader`].

mod heartbeat_table;
pub(crate) mod job_reports;
mod volume_space;

use client::api::{BrokenPath, Link};
use tokio::sync::watch;

pub(crate) use heartbeat_table::{Heartbeats, SnapshotProtection};
pub(crate) use job_reports::JobReports;
pub(crate) use volume_space::VolumeSpaces;

/// What the host's probes have found out about the data paths from this node.
#[derive(Debug, Default)]
pub struct Paths {
    pub broken: watch::Sender<Vec<BrokenPath>>,
    pub links: watch::Sender<Vec<Link>>,
}
