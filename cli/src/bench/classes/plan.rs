//! The sizes and the workloads of a run, which are the same for every class.

use crate::terminal::output::size;
use serde::Serialize;

pub const MIB: u64 = 1 << 20;
/// The tables and the index that pgbench creates for each unit of its scale.
const BYTES_PER_SCALE: u64 = 15 * MIB;
/// The part of fio's file that is written like a database's log.
pub const LOG_BYTES: u64 = 16 * MIB;

#[derive(Clone, Debug, Serialize)]
pub struct Plan {
    pub rounds: u64,
    /// The duration of one workload on one class in one round.
    pub seconds: u64,
    /// The memory limit of each pod, which also limits its page cache.
    pub memory_bytes: u64,
    pub small_scale: u64,
    pub large_scale: u64,
    pub file_bytes: u64,
    pub claim_bytes: u64,
}

/// What a workload does, as far as that matters for reading its results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Transactions,
    /// Each write is followed by fdatasync.
    Commits,
    Reads,
    Writes,
}

#[derive(Clone, Debug, Serialize)]
pub struct Workload {
    pub title: String,
    pub kind: Kind,
    /// The unit of its rate.
    pub unit: &'static str,
    /// The program and its arguments, none of which has a space.
    pub command: String,
}

impl Plan {
    /// The small tables take a quarter of the memory, and the large ones twice the memory.
    pub fn new(rounds: u64, seconds: u64, memory_bytes: u64) -> Self {
        let memory_bytes = memory_bytes.next_multiple_of(MIB);
        Self {
            rounds,
            seconds,
            memory_bytes,
            small_scale: memory_bytes / 4 / BYTES_PER_SCALE,
            large_scale: (2 * memory_bytes).div_ceil(BYTES_PER_SCALE),
            file_bytes: memory_bytes,
            // PostgreSQL also needs space for its log, which can exceed its limit, and for sorting.
            claim_bytes: 8 * memory_bytes,
        }
    }

    /// The same plan with as little data as possible, for tests of the command.
    pub fn tiny(self) -> Self {
        Self {
            small_scale: 1,
            large_scale: 2,
            file_bytes: LOG_BYTES,
            claim_bytes: 512 * MIB,
            ..self
        }
    }

    /// The settings that differ from PostgreSQL's defaults. Autovacuum would run in another class's turn.
    pub fn postgres_options(&self) -> String {
        let memory = self.memory_bytes / MIB;
        format!(
            "-c shared_buffers={}MB -c maintenance_work_mem={}MB -c min_wal_size={memory}MB \
             -c max_wal_size={memory}MB -c autovacuum=off -c huge_pages=off",
            memory / 4,
            memory / 8,
        )
    }

    pub fn workloads(&self) -> Vec<Workload> {
        let log = format!("--size={LOG_BYTES} --rw=write --bs=4k --ioengine=psync --fdatasync=1");
        vec![
            self.pgbench(1, "small", self.small_scale),
            self.pgbench(8, "small", self.small_scale),
            self.pgbench(1, "large", self.large_scale),
            self.pgbench(8, "large", self.large_scale),
            self.fio("4 KiB write and fdatasync", Kind::Commits, "IOPS", &log),
            self.direct(
                "4 KiB random read, depth 32",
                Kind::Reads,
                "IOPS",
                "randread --bs=4k --iodepth=32",
            ),
            self.direct(
                "4 KiB random write, depth 32",
                Kind::Writes,
                "IOPS",
                "randwrite --bs=4k --iodepth=32",
            ),
            self.direct("1 MiB read, depth 8", Kind::Reads, "MiB/s", "read --bs=1m --iodepth=8"),
            self.direct("1 MiB write, depth 8", Kind::Writes, "MiB/s", "write --bs=1m --iodepth=8"),
        ]
    }

    /// The script `simple-update` leaves out the few rows on whose locks all clients would wait.
    fn pgbench(&self, clients: u32, database: &str, scale: u64) -> Workload {
        let plural = if clients == 1 { "" } else { "s" };
        Workload {
            title: format!("pgbench, {clients} client{plural}, {}", size(scale * BYTES_PER_SCALE)),
            kind: Kind::Transactions,
            unit: "tps",
            command: format!(
                "pgbench --builtin=simple-update --protocol=prepared --no-vacuum --log \
                 --client={clients} --jobs={} --time={} {database}",
                clients.min(2),
                self.seconds
            ),
        }
    }

    /// Uses libaio, because the default seccomp profiles forbid io_uring. The final flush counts towards
    /// the time, so that a class gains nothing from writes that it has only cached.
    fn direct(&self, title: &str, kind: Kind, unit: &'static str, pattern: &str) -> Workload {
        let flush = if kind == Kind::Writes { " --end_fsync=1" } else { "" };
        let options = format!("--rw={pattern} --ioengine=libaio --direct=1 --randrepeat=0{flush}");
        self.fio(title, kind, unit, &options)
    }

    fn fio(&self, title: &str, kind: Kind, unit: &'static str, options: &str) -> Workload {
        let command = format!(
            "fio --name=bench --filename=fio.data {options} --time_based --runtime={} \
             --output-format=json",
            self.seconds
        );
        Workload { title: title.to_owned(), kind, unit, command }
    }
}
