//! The daemon's data thread: it runs turns on io_uring, and sleeps between them.

use super::{Endpoints, Thread};
use crate::command::DataEvent;
use crate::linger;
use crate::observer::Observer;
use crate::pool::{DataConfig, PoolError};
use hostio::watchdog::{OnHang, Pulse};
use hostio::{Completion, Uring, Waker};
use std::sync::mpsc::SyncSender;
use std::time::Duration;
use tracing::{error, warn};
use types::{Instant, catch_panic};

const RING_ENTRIES: u32 = 1024;
/// An idle thread wakes up this often to show the watchdog that it is alive.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A free buffer goes back to the kernel after one or two of these intervals.
const BUFFER_RELEASE_INTERVAL: Duration = Duration::from_secs(5);

impl Observer for Uring {}

/// The body of the data thread. It reports the result of its start-up to `ready`.
pub(crate) fn main(
    config: DataConfig,
    endpoints: Endpoints,
    ready: &SyncSender<Result<Waker, PoolError>>,
) {
    if let Some(cpu) = config.cpu
        && let Err(error) = hostio::process::pin_to_cpu(cpu)
    {
        warn!(cpu, %error, "cannot pin the data thread to a CPU");
    }
    types::set_buffer_budget(config.buffers as usize);
    let ring = match Uring::new(RING_ENTRIES).map_err(PoolError::setup("io_uring")) {
        Ok(ring) => ring,
        Err(error) => return drop(ready.send(Err(error))),
    };
    let pulse = config.watchdog.watch("data", OnHang::Exit);
    let mut thread = Thread::new(config, ring, endpoints);
    if ready.send(Ok(thread.ring().waker())).is_ok()
        && let Err(panic) = catch_panic(|| thread.run(&pulse))
    {
        thread.cx.report(DataEvent::Panicked(panic.clone()));
        // The thread's owner learns from the join that it did not exit cleanly.
        std::panic::resume_unwind(Box::new(panic));
    }
}

impl Thread<Uring> {
    fn run(&mut self, pulse: &Pulse) {
        let mut completions = Vec::new();
        let mut buffers_released = Instant(0);
        pulse.here();
        while self.turn(&mut completions).is_continue() {
            if self.cx.now().since(buffers_released) >= BUFFER_RELEASE_INTERVAL {
                buffers_released = self.cx.now();
                types::release_idle_buffers();
            }
            let waited = self.wait(&mut completions);
            pulse.beat();
            if let Err(error) = waited {
                // Without its ring the thread can neither serve nor fail I/O. The process aborts,
                // and other nodes take over.
                error!(%error, "io_uring failed");
                std::process::abort();
            }
        }
    }

    /// Waits for completions, a command or the next deadline. It may return early with nothing.
    fn wait(&mut self, completions: &mut Vec<Completion>) -> std::io::Result<()> {
        if self.linger.begins(self.store.is_busy()) {
            // The thread must not sleep after spinning, which may consume a command's wake-up.
            self.ring().spin(linger::SPIN_TIME, completions)?;
            self.linger.ended(!completions.is_empty());
            return Ok(());
        }
        let timeout = match self.deadline() {
            Some(at) => at.since(self.cx.now()).min(HEARTBEAT_INTERVAL),
            None => HEARTBEAT_INTERVAL,
        };
        self.ring().wait(Some(timeout), completions)
    }
}
