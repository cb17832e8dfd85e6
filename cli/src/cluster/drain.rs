//! `holdfast node drain`: runs [`health::drain`] and shows its progress.

use crate::connection::target::Target;
use crate::terminal::progress::{Progress, Unit, observing};
use anyhow::Result;
use client::api::TaskKind;
use health::Observation;
use health::drain::Remaining;
use std::cell::{Cell, RefCell};

const ON_INTERRUPT: &str =
    "moves in progress will finish; run the command again to resume the drain";

/// Returns when the node with this `id` has no replicas left. `name` is only displayed.
pub async fn drain(target: &Target, id: u64, name: &str) -> Result<()> {
    let progress = Progress::begin(&format!("drain {name}"), Unit::Bytes, ON_INTERRUPT);
    let left = RefCell::new(Remaining::default());
    let all = Cell::new(0);
    let done = Cell::new(0);
    let show = |seen: &Observation| {
        let left = left.borrow();
        let tasks = left.moving.iter().flat_map(|volume| seen.progress_of(volume));
        let copied: u64 =
            tasks.filter(|p| p.task.kind() == TaskKind::Resync).map(|p| p.task.done_bytes).sum();
        all.set(all.get().max(left.bytes));
        // A finished replica has no task, shortly before the old one is removed. Do not let the bar
        // move backwards then.
        done.set(done.get().max(all.get() - left.bytes.saturating_sub(copied)));
        progress.bytes(done.get(), all.get(), &format!("({} replicas left)", left.replicas));
    };
    let client = target.client();
    let work = health::drain::drain(&client, id, |remaining| {
        left.replace(remaining.clone());
        show(&Observation::default());
    });
    let once_known = |seen: &Observation| {
        if all.get() > 0 {
            show(seen)
        }
    };
    Ok(observing(target.observer(), once_known, work).await?)
}
