//! What is measured, and what is wanted of two copies.

use serde::Serialize;

/// One kind of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Row {
    Update1,
    Update8,
    ReadWrite1,
    ReadWrite8,
    Commit,
    Write1,
    Write32,
    Read1,
    Read32,
    Mixed,
    Stream,
    Scattered,
    /// The pool's file has never been written where the writes go.
    AfterSnapshot,
    /// They go to the slots that the first one has given back.
    AfterNextSnapshot,
    /// No snapshot and no record, only the syncs that pools make for those: the floor of `after-next-snapshot`.
    Flushed,
    /// The same to blocks that are unwritten to the pool's filesystem: the floor of `after-snapshot`.
    Unwritten,
    /// As `update8`, just before a copy goes away.
    Whole,
    OneCopy,
    /// The copy's daemon was restarted: like one whose node was lost, it is compared.
    Resync,
    /// The copy was only out of reach.
    CatchUp,
}

impl Row {
    pub fn title(self) -> &'static str {
        match self {
            Self::Update1 => "pgbench -N, 1 client",
            Self::Update8 => "pgbench -N, 8 clients",
            Self::ReadWrite1 => "pgbench, 1 client",
            Self::ReadWrite8 => "pgbench, 8 clients",
            Self::Commit => "4 KiB write + fdatasync",
            Self::Write1 => "4 KiB write, depth 1",
            Self::Write32 => "4 KiB write, depth 32",
            Self::Read1 => "4 KiB read, depth 1",
            Self::Read32 => "4 KiB read, depth 32",
            Self::Mixed => "4 KiB 70/30, depth 32",
            Self::Stream => "1 MiB write, depth 8",
            Self::Scattered => "4 KiB write to each slot",
            Self::AfterSnapshot => "first write after a snapshot",
            Self::AfterNextSnapshot => "first write after the next one",
            Self::Flushed => "no snapshot, but its syncs",
            Self::Unwritten => "those, and unwritten blocks",
            Self::Whole => "pgbench -N, before a cut",
            Self::OneCopy => "pgbench -N, a copy away",
            Self::Resync => "pgbench -N, in a resync",
            Self::CatchUp => "pgbench -N, after a cut",
        }
    }

    /// The same contender's row that it is compared with; the others are compared with the bare disk.
    pub fn undisturbed(self) -> Option<Self> {
        match self {
            Self::AfterSnapshot | Self::AfterNextSnapshot | Self::Flushed | Self::Unwritten => {
                Some(Self::Scattered)
            }
            Self::OneCopy | Self::Resync | Self::CatchUp => Some(Self::Whole),
            _ => None,
        }
    }

    /// The least ratio that is wanted.
    pub fn goal(self) -> Option<f64> {
        match self {
            Self::Update1 => Some(0.90),
            Self::Update8 => Some(0.85),
            Self::Commit => Some(0.55),
            Self::Write1 | Self::Stream => Some(0.45),
            Self::Write32 => Some(0.50),
            Self::Read1 | Self::AfterSnapshot | Self::AfterNextSnapshot => Some(0.70),
            Self::Read32 | Self::Resync => Some(0.80),
            _ => None,
        }
    }
}

/// What a run of fio or pgbench did.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Done {
    /// Requests or transactions.
    pub operations: f64,
    pub seconds: f64,
    /// The 99th percentile of the latency over the 50th.
    pub tail: Option<f64>,
}

impl Done {
    /// Operations a second.
    pub fn rate(&self) -> f64 {
        self.operations / self.seconds
    }
}
