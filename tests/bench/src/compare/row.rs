//! The workloads (rows of the report), and the goals for Holdfast with two replicas.

use serde::Serialize;

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Row {
    Update1,
    Update8,
    ReadWrite1,
    ReadWrite8,
    Append,
    Commit,
    Write1,
    Write32,
    Read1,
    Read32,
    Mixed,
    Stream,
    /// Random writes over 16 GiB that have no write-intent records yet.
    ColdWrite1,
    Scattered,
    /// First writes after a snapshot, to blocks of the pool file that were never written.
    AfterSnapshot,
    /// First writes after a second snapshot, to the extents that deleting the first one freed.
    AfterNextSnapshot,
    /// Like `update8`, just before a replica is disconnected.
    BeforeDisconnect,
    Degraded,
    /// During a resync after the replica's daemon was restarted, which compares data as after a
    /// node failure.
    Resync,
    /// During a resync after the replica was only disconnected.
    CatchUp,
    /// A checkpoint beside pgbench, with tables larger than memory, on a node without a replica. The
    /// operations are the updates that it writes out.
    Checkpoint,
    /// The transactions of pgbench during that checkpoint.
    DuringCheckpoint,
    /// The mount and PostgreSQL's crash recovery on a node without a replica. The operations are the
    /// transactions that it replays.
    Recovery,
    /// The round trips of several operations, which are counts and not rates.
    RoundTrips,
}

impl Row {
    pub fn title(self) -> &'static str {
        match self {
            Self::Update1 => "pgbench -N, 1 client",
            Self::Update8 => "pgbench -N, 8 clients",
            Self::ReadWrite1 => "pgbench, 1 client",
            Self::ReadWrite8 => "pgbench, 8 clients",
            Self::Append => "append + fdatasync on ext4",
            Self::ColdWrite1 => "4 KiB write, depth 1, cold 16 GiB",
            Self::Commit => "4 KiB write + fdatasync",
            Self::Write1 => "4 KiB write, depth 1",
            Self::Write32 => "4 KiB write, depth 32",
            Self::Read1 => "4 KiB read, depth 1",
            Self::Read32 => "4 KiB read, depth 32",
            Self::Mixed => "4 KiB 70/30, depth 32",
            Self::Stream => "1 MiB write, depth 8",
            Self::Scattered => "4 KiB write to each extent",
            Self::AfterSnapshot => "first write after a snapshot",
            Self::AfterNextSnapshot => "first write after a second snapshot",
            Self::BeforeDisconnect => "pgbench -N, before a disconnect",
            Self::Degraded => "pgbench -N, one replica down",
            Self::Resync => "pgbench -N, during a resync",
            Self::Checkpoint => "checkpoint beside pgbench, remote",
            Self::DuringCheckpoint => "pgbench -N, during that checkpoint",
            Self::Recovery => "crash recovery, remote",
            Self::RoundTrips => "round trips",
            Self::CatchUp => "pgbench -N, after a reconnect",
        }
    }

    /// The same contender's row that this row is compared with. Other rows are compared with the
    /// bare disk.
    pub fn undisturbed(self) -> Option<Self> {
        match self {
            Self::AfterSnapshot | Self::AfterNextSnapshot => Some(Self::Scattered),
            Self::Degraded | Self::Resync | Self::CatchUp => Some(Self::BeforeDisconnect),
            _ => None,
        }
    }

    /// The minimum ratio to [`Self::undisturbed`] that meets the goal.
    pub fn goal(self) -> Option<f64> {
        match self {
            Self::AfterSnapshot | Self::AfterNextSnapshot => Some(0.70),
            Self::Resync => Some(0.60),
            _ => None,
        }
    }
}

/// The result of one run of fio or pgbench.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Measurement {
    /// Requests or transactions.
    pub operations: f64,
    pub seconds: f64,
    /// The ratio of p99 to p50 latency.
    pub tail: Option<f64>,
}

impl Measurement {
    /// Operations per second.
    pub fn rate(&self) -> f64 {
        self.operations / self.seconds
    }
}
