//! Threads for system calls that can hang on a dead device.
//!
//! Each call gets a thread at once, however many others are stuck. Idle threads are reused, because
//! starting one costs more than most periodic calls do. The main runtime's blocking pool is not used,
//! because it is limited, shared with other work, and joined at exit.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

/// More than the callers can use: they run a few calls per volume.
const MAX_THREADS: usize = 1 << 16;

/// A pool of such threads, shared by its clones. Dropping it does not wait for them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Threads(Arc<Mutex<Pool>>);

/// A runtime of which only the blocking pool is used, created by the first call.
#[derive(Debug, Default)]
struct Pool(Option<Runtime>);

impl Drop for Pool {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Threads {
    /// Starts `work`, which keeps running if the handle is dropped.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>> {
        let mut pool = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let runtime = match pool.0.take() {
            Some(runtime) => runtime,
            None => Builder::new_current_thread()
                .thread_name("system calls")
                .max_blocking_threads(MAX_THREADS)
                .build()?,
        };
        let runtime = pool.0.insert(runtime);
        // Tokio panics if the kernel refuses a thread. That must not end a periodic job.
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| runtime.spawn_blocking(work)))
            .map_err(|_| io::Error::other("cannot start a thread"))
    }
}
