//! `bench`: the project's benchmarks, which produce the figures of docs/internals/benchmarks.md and
//! docs/internals/scale.md. Users measure their own clusters with `holdfast bench` instead.
//!
//! A benchmark prints times and rates. Counts, which do not depend on the machine, belong in tests.
#![forbid(unsafe_code)]

mod backup_memory;
mod bulk;
mod clones;
mod compare;
mod fio;
mod flow;
mod idle;
mod large_pool;
mod overhead;
mod restic;
mod scale;
mod shares;
mod snapshots;
mod volumes;

use anyhow::Result;
use clap::Parser;

/// Measure Holdfast on this machine, which should be idle. Most commands need root.
///
/// A missed goal is not an error; a failed operation or wrong data is. The daemons are those beside
/// this program, or those in the directory that HOLDFAST_PROGRAMS names.
#[derive(Parser)]
enum Command {
    /// Compare with a bare disk, the last release and other replicated storage.
    Compare(compare::Arguments),
    /// Measure the control plane with many volumes and nodes.
    Scale(scale::Arguments),
    /// Measure the memory, start-up and checkpoints of a large pool. Needs no root, and about 1 GB
    /// each of memory and disk space.
    LargePool(large_pool::Arguments),
    /// Measure crash recovery on a node without a replica: ext4 and XFS, and PostgreSQL's settings.
    Recovery(compare::recovery::Arguments),
    /// Measure the writeback of the page cache beside a reader, on a node without a replica.
    Writeback(compare::writeback::Arguments),
    /// Count the needless failovers in an hour of pgbench.
    Steady(compare::steady::Arguments),
    /// Measure commits beside bulk work on slow links and disks, and throughput on long links.
    Flow(flow::Arguments),
    /// Measure a rebuild, backups and a restore on SATA SSDs and links of 1 Gbit/s.
    Bulk(bulk::Arguments),
    /// Measure how long a snapshot holds writes, and the speed of a volume with many snapshots.
    Snapshots(snapshots::Arguments),
    /// Measure the time and space of a clone, a restore and a revert, and the clone's read speed.
    Clones(clones::Arguments),
    /// Compare a shared volume with a plain export of NFS-Ganesha. Needs user-mode Linux.
    Shares(shares::Arguments),
    /// Compare backups and restores with those of restic.
    Restic(restic::Arguments),
    /// Measure the data mover's memory and CPU time for a large volume. Needs no root.
    BackupMemory(backup_memory::Arguments),
    /// Measure the cost of TLS and encrypted volumes, or of periodic syncs.
    Overhead(overhead::Arguments),
    /// Measure the CPU time and the wake-ups of idle nodes with mounted volumes.
    Idle(idle::Arguments),
}

fn block_on(work: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::runtime::Runtime::new()?.block_on(work)
}

fn main() -> Result<()> {
    match Command::parse() {
        Command::Compare(arguments) => block_on(compare::run(arguments)),
        Command::Scale(arguments) => scale::run(arguments),
        Command::LargePool(arguments) => large_pool::run(arguments),
        Command::Recovery(arguments) => block_on(compare::recovery::run(arguments)),
        Command::Writeback(arguments) => block_on(compare::writeback::run(arguments)),
        Command::Steady(arguments) => block_on(compare::steady::run(arguments)),
        Command::Flow(arguments) => block_on(flow::run(arguments)),
        Command::Bulk(arguments) => block_on(bulk::run(arguments)),
        Command::Snapshots(arguments) => block_on(snapshots::run(arguments)),
        Command::Clones(arguments) => block_on(clones::run(arguments)),
        Command::Shares(arguments) => block_on(shares::run(arguments)),
        Command::Restic(arguments) => block_on(restic::run(arguments)),
        Command::BackupMemory(arguments) => backup_memory::run(arguments),
        Command::Overhead(arguments) => block_on(overhead::run(arguments)),
        Command::Idle(arguments) => block_on(idle::run(arguments)),
    }
}
