//! Processor time, as proc(5) counts it.

use anyhow::Result;
use lab::layout::Layout;
use lab::process::in_network_namespace;
use std::collections::BTreeSet;
use std::fs;

/// Seconds of a tick: USER_HZ is 100 on every architecture.
const TICK: f64 = 0.01;

/// The processes of a contender.
pub struct Processors {
    pids: BTreeSet<i32>,
}

impl Processors {
    /// Those that run on the nodes now.
    pub fn of(layout: &Layout) -> Result<Self> {
        let (mut processors, mut node) = (Self { pids: BTreeSet::new() }, 1);
        while Layout::namespace_path(&layout.namespace(node)).exists() {
            processors.add(layout, node)?;
            node += 1;
        }
        Ok(processors)
    }

    /// Counts those that run on `node` now, too.
    pub fn add(&mut self, layout: &Layout, node: u64) -> Result<()> {
        let found = in_network_namespace(&Layout::namespace_path(&layout.namespace(node)))?;
        self.pids.extend(found.iter().map(|process| process.pid));
        Ok(())
    }

    /// Does `work`, and says how many seconds of processor time they used meanwhile.
    pub async fn during<T>(&self, work: impl Future<Output = Result<T>>) -> Result<(T, f64)> {
        let before = self.used();
        let done = work.await?;
        Ok((done, self.used() - before))
    }

    fn used(&self) -> f64 {
        let of = |pid| {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
            // utime and stime, counted from behind the name.
            let ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
            ticks.map(|ticks| ticks.parse::<f64>().ok()).sum::<Option<f64>>()
        };
        self.pids.iter().filter_map(of).sum::<f64>() * TICK
    }
}
