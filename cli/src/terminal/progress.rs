//! Shows the progress of a long command on standard error, and handles Ctrl-C. A terminal gets a
//! progress bar; other outputs get plain lines.

use crate::terminal::output::size;
use client::api::TaskKind;
use health::{Observation, Observer};
use indicatif::{ProgressBar, ProgressStyle};
use std::cell::Cell;
use std::io::{Write as _, stderr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// The shortest time between two plain lines.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// How often progress is polled and the spinner advances.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The exit status that shells report for a program ended by SIGINT.
pub const INTERRUPTED: i32 = 130;

/// What a progress bar counts.
#[derive(Clone, Copy)]
pub enum Unit {
    /// Bytes, shown with speed and remaining time.
    Bytes,
    /// Steps, which may differ in duration.
    Steps,
}

/// The progress of a command. A command has at most one. Dropping it clears the bar.
pub struct Progress {
    bar: ProgressBar,
    printed: Cell<Option<Instant>>,
    /// While this is locked, Ctrl-C does not exit the process.
    concluding: Arc<Mutex<()>>,
}

impl Progress {
    /// Starts showing progress. From now on, Ctrl-C clears the bar, prints `on_interrupt` (what
    /// state remains, and how to resume) and exits. The work must be safe to interrupt at any
    /// point.
    pub fn begin(title: &str, unit: Unit, on_interrupt: &'static str) -> Self {
        let progress = Self::without_interrupt(title, unit);
        if let Ok(mut interrupt) = signal(SignalKind::interrupt()) {
            let bar = progress.bar.clone();
            let concluding = Arc::clone(&progress.concluding);
            tokio::spawn(async move {
                interrupt.recv().await;
                let _concluded = concluding.lock();
                if !bar.is_finished() {
                    bar.finish_and_clear();
                    print_line(&format!("holdfast: interrupted; {on_interrupt}"));
                }
                std::process::exit(INTERRUPTED);
            });
        }
        progress
    }

    /// Starts showing progress, for a command that handles Ctrl-C itself.
    pub(crate) fn without_interrupt(title: &str, unit: Unit) -> Self {
        let template = match unit {
            Unit::Bytes => {
                "{spinner} {prefix} {wide_bar} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left {msg}"
            }
            Unit::Steps => "{spinner} {prefix} {bar:20} {pos}/{len} {elapsed} {wide_msg}",
        };
        let style = ProgressStyle::with_template(template).expect("the templates are constants");
        let bar = ProgressBar::no_length().with_style(style).with_prefix(title.to_owned());
        bar.enable_steady_tick(POLL_INTERVAL);
        Self { bar, printed: Cell::new(None), concluding: Arc::default() }
    }

    /// Reports that `done` of `all` steps are complete, and that the next one is `what`.
    pub fn step(&self, done: u64, all: u64, what: &str) {
        self.set(done, all, what);
        if self.bar.is_hidden() {
            print_line(&format!("{}: step {} of {all}: {what}", self.bar.prefix(), done + 1));
        }
    }

    /// Reports that `done` of `all` bytes are complete.
    pub fn bytes(&self, done: u64, all: u64, remark: &str) {
        self.set(done, all, remark);
        if self.bar.is_hidden() && self.printed.get().is_none_or(|at| at.elapsed() >= LINE_INTERVAL)
        {
            self.printed.set(Some(Instant::now()));
            print_line(
                format!("{}: {} of {} {remark}", self.bar.prefix(), size(done), size(all))
                    .trim_end(),
            );
        }
    }

    fn set(&self, done: u64, all: u64, message: &str) {
        self.bar.set_length(all);
        self.bar.set_position(done);
        self.bar.set_message(message.to_owned());
    }

    /// Runs `print` with the bar hidden, so that its output appears above the bar.
    pub fn above<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }

    /// Clears the bar and runs a short final step, which Ctrl-C does not interrupt.
    pub fn conclude<T>(self, last: impl FnOnce() -> T) -> T {
        let _concluding = self.concluding.lock().unwrap_or_else(PoisonError::into_inner);
        self.bar.finish_and_clear();
        last()
    }

    /// Runs `work` while showing the progress of the task of this `kind` on the volume called
    /// `name`.
    pub async fn follow<T>(
        self,
        observer: Observer,
        kind: TaskKind,
        name: &str,
        work: impl Future<Output = T>,
    ) -> T {
        let show = |seen: &Observation| {
            let volumes = seen.cluster.volumes.iter().filter(|volume| volume.name == name);
            let mut tasks = volumes.flat_map(|volume| seen.progress_of(&volume.volume_id));
            if let Some(found) = tasks.find(|found| found.task.kind() == kind) {
                self.bytes(found.task.done_bytes, found.task.total_bytes, "");
            }
        };
        observing(observer, show, work).await
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// Runs `work` while polling the cluster and passing each observation to `show`. A slow poll does
/// not delay the work.
pub async fn observing<T>(
    mut observer: Observer,
    show: impl Fn(&Observation),
    work: impl Future<Output = T>,
) -> T {
    let polling = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            show(&observer.observe_summary().await);
        }
    };
    tokio::select! {
        done = work => done,
        never = polling => never,
    }
}

/// Like `eprintln!`, but a closed standard error does not stop the work.
pub(crate) fn print_line(line: &str) {
    let _ = writeln!(stderr(), "{line}");
}
