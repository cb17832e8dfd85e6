//! Processor time, as proc(5) counts it.

use anyhow::{Context as _, Result};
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

/// Seconds that were used.
#[derive(Clone, Copy, Debug)]
pub struct Used {
    /// By the contender's processes.
    pub own: f64,
    /// By the machine: also by fio or PostgreSQL, and by the kernel's workers, which do a loop device's work.
    pub machine: f64,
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

    /// Does `work`, and says what was used meanwhile.
    pub async fn during<T>(&self, work: impl Future<Output = Result<T>>) -> Result<(T, Used)> {
        let before = self.used()?;
        let done = work.await?;
        let after = self.used()?;
        Ok((done, Used { own: after.own - before.own, machine: after.machine - before.machine }))
    }

    fn used(&self) -> Result<Used> {
        let of = |pid| {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
            // utime and stime, counted from behind the name.
            seconds(stat.rsplit_once(')')?.1, &[11, 12])
        };
        // user, nice, system, irq, softirq.
        let machine = seconds(&fs::read_to_string("/proc/stat")?, &[1, 2, 3, 6, 7]);
        Ok(Used {
            own: self.pids.iter().filter_map(of).sum(),
            machine: machine.context("/proc/stat")?,
        })
    }
}

fn seconds(text: &str, fields: &[usize]) -> Option<f64> {
    let field = |at: &usize| Some(text.split_whitespace().nth(*at)?.parse::<f64>().ok()? * TICK);
    fields.iter().map(field).sum()
}
