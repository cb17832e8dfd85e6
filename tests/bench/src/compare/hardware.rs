//! The links and disks that the contenders run on.

use super::row::Row;
use anyhow::Result;
use lab::disk::{self, Profile};
use lab::layout::Layout;
use lab::{daemons, net};
use std::time::Duration;

/// Nodes of each contender: two with a replica, and one for a quorum.
pub const NODES: u64 = 3;
pub const CAMPUS_ROUND_TRIP: Duration = Duration::from_millis(2);

/// A hardware profile. The workload runs on node 1, which has one of the replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Hardware {
    /// The machine's own disk, and a network without delay.
    Local,
    /// Links of 1 Gbit/s with a round trip of 0.3 ms.
    Lan,
    /// A round trip of 2 ms.
    Campus,
    /// Disks whose flush takes 8 ms, without WRITE ZEROES.
    ConsumerSsd,
}

impl Hardware {
    /// The name used on the command line and in the report.
    pub fn name(self) -> String {
        let value = clap::ValueEnum::to_possible_value(&self);
        value.map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// The profile's text in `--help`.
    pub fn description(self) -> String {
        let value = clap::ValueEnum::to_possible_value(&self);
        value.and_then(|value| value.get_help().map(ToString::to_string)).unwrap_or_default()
    }

    pub fn has_links(self) -> bool {
        matches!(self, Self::Lan | Self::Campus)
    }

    pub fn has_disks(self) -> bool {
        self == Self::ConsumerSsd
    }

    /// Whether this profile runs the workload.
    pub fn has(self, row: Row) -> bool {
        match row {
            Row::RoundTrips | Row::Checkpoint | Row::Recovery => self == Self::Campus,
            Row::ColdWrite1 => self.has_disks(),
            Row::Update1 | Row::Update8 | Row::Append | Row::Commit | Row::Write1 | Row::Stream => {
                true
            }
            _ => self == Self::Local,
        }
    }

    /// Slows the links down. Call it before connections are opened, because TCP takes seconds to
    /// notice a longer round trip.
    pub fn shape_links(self, layout: &Layout) -> Result<()> {
        match self {
            Self::Lan => set_links(layout, Some(1000), Duration::from_micros(300)),
            Self::Campus => set_links(layout, None, CAMPUS_ROUND_TRIP),
            Self::Local | Self::ConsumerSsd => Ok(()),
        }
    }

    /// Slows the replicas' disks down.
    pub fn shape_disks(self, layout: &Layout) -> Result<()> {
        let mut nodes =
            (1..=2).filter(|node| self.has_disks() && layout.disk_socket(*node).exists());
        nodes.try_for_each(|node| disk::set_profile(layout, node, Profile::SATA_SSD))
    }
}

/// Sets the rate of all links, and the round trip between node 1 and each other node.
pub fn set_links(layout: &Layout, mbit: Option<u32>, round_trip: Duration) -> Result<()> {
    // A delay line takes CPU time, so only node 1 has one.
    (1..=NODES).try_for_each(|node| {
        let delay = if node == 1 { round_trip } else { Duration::ZERO };
        net::set_link(layout, &daemons::programs()?, node, net::Link { mbit, delay })
    })
}
