//! `replicator pool show`.

use super::listing::{Listing, Volume};
use serde::Serialize;
use std::fmt;
use store::{OfflinePool, OpenError};
use types::format_size;

#[derive(Debug, Serialize)]
#[serde(tag = "state", rename_all = "lowercase")]
pub(super) enum Report {
    Blank,
    Foreign {
        found: String,
    },
    /// A pool without a usable superblock.
    Damaged {
        found: String,
    },
    /// A pool under other data. The daemon does not open it.
    Overwritten {
        found: String,
        #[serde(flatten)]
        listing: Listing,
    },
    Pool(Listing),
}

impl Report {
    pub(super) fn of(opened: Result<OfflinePool<'_>, OpenError>) -> Result<Self, OpenError> {
        Ok(match opened {
            Ok(pool) => match pool.summary().overwritten.clone() {
                Some(found) => Self::Overwritten { found, listing: Listing::of(&pool) },
                None => Self::Pool(Listing::of(&pool)),
            },
            Err(OpenError::Blank) => Self::Blank,
            Err(OpenError::Foreign { found }) => Self::Foreign { found },
            Err(error @ (OpenError::SuperblocksCorrupt | OpenError::SuperblockInvalid { .. })) => {
                Self::Damaged { found: error.to_string() }
            }
            Err(error) => return Err(error),
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listing = match self {
            Self::Blank => return writeln!(f, "The device is blank."),
            Self::Foreign { found } => {
                return writeln!(f, "The device is not a pool. It holds {found}.");
            }
            Self::Damaged { found } => {
                return writeln!(f, "The device is a damaged pool: {found}.");
            }
            Self::Overwritten { listing, .. } | Self::Pool(listing) => listing,
        };
        writeln!(f, "Pool:     {} ({})", listing.pool, format_size(listing.capacity))?;
        writeln!(f, "Cluster:  {}", listing.cluster)?;
        if let Some(node) = listing.nodes.iter().find(|node| Some(node.node) == listing.node) {
            let applied = listing.applied.unwrap_or_default();
            writeln!(f, "Node:     {} ({}), as of Raft index {applied}", node.node, node.name)?;
        }
        writeln!(f, "Volumes:  {}", listing.volumes.len())?;
        for damage in &listing.damage {
            writeln!(f, "Damage:   {damage}")?;
        }
        for note in &listing.notes {
            writeln!(f, "Note:     {note}")?;
        }
        for volume in &listing.volumes {
            describe(volume, f)?;
        }
        Ok(())
    }
}

fn describe(volume: &Volume, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let encrypted = if volume.encrypted == Some(true) { " (encrypted)" } else { "" };
    writeln!(f, "\nVolume {}{encrypted}", volume.label())?;
    writeln!(f, "  Id:        {}, replica {}", volume.volume, volume.replica)?;
    if let Some(claim) = volume.claim.as_ref().filter(|claim| !claim.is_empty()) {
        writeln!(f, "  Claim:     {claim}")?;
    }
    let size = volume.size.map_or_else(|| "deleted except for its snapshots".into(), format_size);
    writeln!(f, "  Size:      {size}, {} allocated", format_size(volume.allocated))?;
    let in_sync = match volume.in_sync {
        Some(true) => "in sync when last known",
        Some(false) => "NOT in sync when last known",
        None => "unknown whether in sync",
    };
    let closed = if volume.clean { "closed cleanly" } else { "not closed cleanly" };
    writeln!(f, "  State:     {in_sync}, epoch {}, {closed}", volume.epoch.0)?;
    for snapshot in &volume.snapshots {
        writeln!(
            f,
            "  Snapshot:  {} ({}, id {})",
            snapshot.label(),
            format_size(snapshot.size),
            snapshot.snapshot
        )?;
    }
    Ok(())
}
