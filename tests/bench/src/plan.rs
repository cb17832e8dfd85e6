//! What a run is to measure.

use crate::contender::Contender;
use crate::row::Row;
use std::path::PathBuf;
use std::time::Duration;

/// The same for all contenders.
pub struct Plan {
    /// Each contender gets a directory whose name begins so.
    pub dir: PathBuf,
    /// Bytes of each disk.
    pub size: u64,
    pub contenders: Vec<Contender>,
    /// None: all.
    pub rows: Vec<Row>,
    pub rounds: u32,
    /// Of a turn with fio.
    pub fio: Duration,
}

impl Plan {
    pub fn has(&self, row: Row) -> bool {
        self.rows.is_empty()
            || self.rows.iter().any(|wanted| *wanted == row || wanted.undisturbed() == Some(row))
    }

    /// Of a turn with pgbench, which takes whole seconds.
    pub fn pgbench(&self) -> Duration {
        Duration::from_secs((2.0 * self.fio.as_secs_f64()).ceil() as u64)
    }

    /// Of each run of pgbench before a resync.
    pub fn before_a_resync(&self) -> Duration {
        2 * self.pgbench()
    }

    /// Of the contender that is the `n`th of those which are up.
    pub fn dir_of(&self, n: usize) -> PathBuf {
        format!("{}-{n}", self.dir.display()).into()
    }
}
