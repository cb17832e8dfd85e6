//! What is measured: each workload, on each system, on each kind of disk.

use clap::ValueEnum;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum System {
    /// One disk, without replication
    Bare,
    /// DRBD 8.4 with protocol C
    Drbd,
    /// DRBD on thin volumes, as Piraeus usually runs it
    DrbdThin,
    /// The last release of Holdfast
    Baseline,
    /// This build of Holdfast
    This,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Disk {
    /// RAM disks, which are "write through"
    Ram,
    /// null_blk with a volatile cache, which is "write back"
    Cache,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Workload {
    Commit,
    #[value(name = "write-1")]
    Write1,
    #[value(name = "write-32")]
    Write32,
    #[value(name = "read-1")]
    Read1,
    #[value(name = "read-32")]
    Read32,
    LargeWrite,
}

/// One cell of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Case {
    pub disk: Disk,
    pub system: System,
    pub workload: Workload,
}

/// Writes the name by which options and files know `value`.
fn write_name(value: &impl ValueEnum, formatter: &mut fmt::Formatter) -> fmt::Result {
    formatter.write_str(value.to_possible_value().ok_or(fmt::Error)?.get_name())
}

impl fmt::Display for System {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write_name(self, formatter)
    }
}

impl fmt::Display for Disk {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write_name(self, formatter)
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write_name(self, formatter)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "{} {} {}", self.disk, self.system, self.workload)
    }
}
