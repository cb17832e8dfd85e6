//! The statistics of a run.

use std::ops::{AddAssign, Index};

/// A statistic that a run counts.
#[derive(Clone, Copy, Debug)]
pub enum Counter {
    /// Faults that were applied.
    Faults,
    /// Blocks that clients read or wrote, all of which were checked.
    Operations,
    /// Client requests that failed.
    Errors,
    /// Successful attaches.
    Attachments,
    /// Volumes that were fenced because their attached node was down.
    Fences,
    /// Proposals of another failure timeout.
    TimeoutChanges,
    /// Times that I/O waited for several seconds.
    Pauses,
    /// Writes that were acknowledged while a member lacked an acknowledged write.
    WriteBacks,
    /// Finished resyncs.
    Resyncs,
    /// Volumes whose replicas were all destroyed by faults.
    Destroyed,
    /// Resyncs that an engine without a device finished.
    OfflineRebuilds,
    /// Replicas of clones that were compared with their snapshot.
    Restores,
    /// Replicas that were added as clones of another volume.
    Seeds,
    /// Redirect extents that were copied back into their bases.
    CopyBacks,
    /// Reverts after which the volume was held to its snapshot.
    Reverts,
    /// Pools that were rolled back to an older image.
    PoolRollbacks,
    /// Nodes that lost their Raft log.
    LostLogs,
    /// Nodes whose Raft log was rolled back.
    LogRollbacks,
    /// Nodes whose Raft log and pool were rolled back together.
    MachineRollbacks,
    /// Attaches that continued from such a node's older image, which is a known risk.
    UnnoticedRollbacks,
    /// Losses of all Raft logs.
    AllLogsLost,
    /// Rollbacks of all Raft logs.
    AllLogsRolledBack,
    /// Those among them after which a quorum without its pools outgrew the catalogs.
    OutgrownCatalogs,
    /// New logs that suspended nodes got from a leader.
    Rejoins,
    /// Forced recoveries.
    Recoveries,
    /// Leaders that former members elected after a recovery.
    FormerLeaders,
    /// Runs in which a leader proposed to raise the cluster version.
    Finalizations,
    /// Volumes that a recovery called intact.
    Intact,
    /// Volumes that a recovery called unproved.
    Unproved,
    /// Volumes that a recovery called unavailable.
    Unavailable,
    /// Volumes that continued from a stale replica after a warning.
    AnnouncedLosses,
    /// Nodes that were removed from the cluster.
    Removals,
    /// Volumes that were continued from a stale replica.
    Salvages,
    /// Snapshots that were taken.
    Snapshots,
    /// Those among them whose volume had no device.
    DetachedSnapshots,
    /// Acknowledged writes to clones.
    CloneWrites,
    /// Scrubs that were requested through the API during the faults, and finished.
    Scrubs,
    /// Scrubs of detached volumes that the patrol finished.
    PatrolScrubs,
    /// Devices that a daemon took over from the previous one.
    Resumes,
    /// Targets of migrations that took their volume.
    Migrations,
    /// Daemons that finished their shutdown after SIGTERM.
    Shutdowns,
    /// Group snapshots of at least two volumes that were committed and checked.
    Groups,
    /// Pools that were closed after a disk error.
    DiskErrors,
    /// Those among them whose node had another open pool.
    LoneDiskErrors,
    /// Disks that were enlarged.
    Growths,
    /// Moves to another pool of the same node that a leader proposed.
    MovesWithinNodes,
    /// Moves to another node that a leader proposed.
    MovesBetweenNodes,
    /// Closed pools that a running daemon reopened.
    Reopens,
    /// Writes that found no space below their pool.
    NoSpace,
    /// Losses of unflushed writes that the guarantees allow.
    Losses,
    /// Blocks that a resync marked as lost.
    LostMarkers,
    /// Blocks that only a replica outside the ISR had, and that it brought back.
    SuppliedBlocks,
    /// Lost blocks that an administrator accepted.
    AcceptedBlocks,
    /// Simulated time, as [`crate::clock::Time`]. Must stay last: it determines the array's length.
    Time,
}

/// The count of each [`Counter`].
#[derive(Clone, Copy, Debug)]
pub struct Counters([u64; Counter::Time as usize + 1]);

impl Default for Counters {
    fn default() -> Self {
        Self([0; _])
    }
}

impl Counters {
    pub(crate) fn count(&mut self, counter: Counter, more: u64) {
        self.0[counter as usize] += more;
    }
}

impl Index<Counter> for Counters {
    type Output = u64;

    fn index(&self, counter: Counter) -> &u64 {
        &self.0[counter as usize]
    }
}

impl AddAssign for Counters {
    fn add_assign(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, more)| *sum += more);
    }
}
