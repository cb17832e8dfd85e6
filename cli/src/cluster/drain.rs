//! `holdfast node drain`: runs [`health::drain`] and shows its progress.

use crate::connection::target::Target;
use crate::terminal::progress::{Progress, Unit, observing};
use anyhow::Result;
use client::api::TaskKind;
use health::Observation;
use health::drain::Remaining;
use std::cell::RefCell;

const ON_INTERRUPT: &str =
    "moves in progress will finish; run the command again to resume the drain";

/// Returns when the node with this `id` has no replicas left. `name` is only displayed.
pub async fn drain(target: &Target, id: u64, name: &str) -> Result<()> {
    let progress = Progress::begin(&format!("drain {name}"), Unit::Bytes, ON_INTERRUPT);
    // The drain and the observer report in turn, on one task.
    let bar = RefCell::new(Bar::default());
    let client = target.client();
    let work = health::drain::drain(&client, id, |remaining| {
        let mut bar = bar.borrow_mut();
        bar.set_remaining(remaining);
        bar.show(&progress);
    });
    let watch_copies = |seen: &Observation| {
        let mut bar = bar.borrow_mut();
        // Before the drain's first report, the bar would look complete.
        if bar.total_bytes > 0 {
            let copied_bytes = copied_bytes(&bar.remaining, seen);
            bar.advance(copied_bytes);
            bar.show(&progress);
        }
    };
    Ok(observing(target.observer(), watch_copies, work).await?)
}

/// How much of the replicas that are moving has been copied.
fn copied_bytes(remaining: &Remaining, seen: &Observation) -> u64 {
    let running = remaining.moving.iter().flat_map(|volume| seen.progress_of(volume));
    let resyncs = running.filter(|progress| progress.task.kind() == TaskKind::Resync);
    resyncs.map(|progress| progress.task.done_bytes).sum()
}

#[derive(Default)]
struct Bar {
    /// What is still on the node, including the replicas that are moving.
    remaining: Remaining,
    total_bytes: u64,
    done_bytes: u64,
}

impl Bar {
    fn set_remaining(&mut self, remaining: &Remaining) {
        self.remaining = remaining.clone();
        self.total_bytes = self.total_bytes.max(remaining.bytes);
        self.advance(0);
    }

    /// The bar never moves backwards, although a finished copy has no task shortly before the old replica
    /// is removed.
    fn advance(&mut self, copied_bytes: u64) {
        let left_bytes = self.remaining.bytes.saturating_sub(copied_bytes);
        self.done_bytes = self.done_bytes.max(self.total_bytes - left_bytes);
    }

    fn show(&self, progress: &Progress) {
        let replicas = format!("({} replicas left)", self.remaining.replicas);
        progress.bytes(self.done_bytes, self.total_bytes, &replicas);
    }
}
