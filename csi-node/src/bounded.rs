//! Runs system calls that can hang on a dead device, each on its own thread and with a timeout.

use crate::Error;
use crate::threads::Threads;
use core::time::Duration;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Maximum number of concurrent calls, including stuck ones; further calls wait. A stuck umount
/// holds its thread until the device answers or is torn down. With this many stuck, more threads
/// would not help.
const MAX_CALLS: usize = 64;

/// A runner for such calls. Clones share the concurrency limit.
#[derive(Clone, Debug)]
pub struct Bounded(Arc<Semaphore>, Threads);

impl Default for Bounded {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_CALLS)), Threads::default())
    }
}

impl Bounded {
    /// Runs `work` under the name `call`. Waits at most `limit` for a free thread, and again at
    /// most `limit` for the result.
    ///
    /// # Errors
    /// [`Error::Stuck`], in which case `work` keeps running; [`Error::TooManyStuck`];
    /// [`Error::Thread`]; or the error of `work`.
    pub async fn run<T: Send + 'static>(
        &self,
        call: &'static str,
        limit: Duration,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let permit = timeout(limit, Arc::clone(&self.0).acquire_owned()).await;
        let permit = permit.ok().and_then(Result::ok).ok_or(Error::TooManyStuck(MAX_CALLS))?;
        // After a timeout the result is dropped. The next operation sees it in the mount table.
        let work = move || {
            let _permit = permit;
            work()
        };
        let result = self.1.spawn(work).map_err(|_| Error::Thread(call))?;
        match timeout(limit, result).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(Error::Thread(call)),
            Err(_) => Err(Error::Stuck { call, limit }),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::sync::mpsc;

    #[tokio::test]
    async fn stuck_call_times_out_and_keeps_its_permit() {
        let bounded = Bounded(Arc::new(Semaphore::new(1)), Threads::default());
        let (release, stuck) = mpsc::channel::<()>();
        let limit = Duration::from_millis(20);
        let work = move || stuck.recv().map_err(|_| Error::Thread("test"));
        let error = bounded.run("umount2", limit, work).await.unwrap_err();
        assert!(matches!(error, Error::Stuck { call: "umount2", .. }), "{error}");
        let error = bounded.run("umount2", limit, || Ok(())).await.unwrap_err();
        assert!(matches!(error, Error::TooManyStuck(_)), "{error}");
        // A waiting call runs as soon as the stuck one returns.
        let next = bounded.run("umount2", Duration::from_secs(60), || Ok(()));
        let (next, released) = tokio::join!(next, async { release.send(()) });
        next.unwrap();
        released.unwrap();
    }

    #[tokio::test]
    async fn consecutive_calls_reuse_threads() {
        let bounded = Bounded::default();
        let mut threads = std::collections::HashSet::new();
        for _ in 0..1000 {
            let thread = || Ok(std::thread::current().id());
            threads.insert(bounded.run("gettid", Duration::from_secs(60), thread).await.unwrap());
        }
        assert!(threads.len() < 500, "{} threads", threads.len());
    }

    #[tokio::test]
    async fn a_panic_is_an_error() {
        let work = || -> Result<(), Error> { panic!("a bug") };
        let error = Bounded::default().run("mount", Duration::from_secs(60), work).await;
        assert!(matches!(error, Err(Error::Thread("mount"))));
    }
}
