//! Lets one operation at a time work on a volume: an attach, a detach, a resize, or internal work.

use core::time::Duration;
use runtime::{Instant, timeout_at};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;
use tonic::Status;
use types::{ErrorCode, VolumeId};

/// How long a request waits for a background operation on the volume to end.
const BACKGROUND_WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The locks of all volumes.
#[derive(Default)]
pub(super) struct Operations(Arc<Busy>);

impl Operations {
    /// Begins an operation on `volume`.
    ///
    /// # Errors
    /// ABORTED while another one is in flight.
    pub(super) fn begin(&self, volume: VolumeId, origin: Origin) -> Result<Operation, Status> {
        self.try_begin(volume, origin).map_err(|_| in_flight(volume))
    }

    /// Like [`Self::begin`], but first waits for a background operation on the volume to end.
    ///
    /// # Errors
    /// ABORTED while another one is in flight, or after [`BACKGROUND_WAIT_TIMEOUT`].
    pub(super) async fn begin_after_background(
        &self,
        volume: VolumeId,
        origin: Origin,
    ) -> Result<Operation, Status> {
        let deadline = Instant::now() + BACKGROUND_WAIT_TIMEOUT;
        loop {
            let mut freed = core::pin::pin!(self.0.freed.notified());
            // Register first, so that an operation that ends from now on is not missed.
            freed.as_mut().enable();
            match self.try_begin(volume, origin) {
                Ok(operation) => return Ok(operation),
                Err(Origin::Internal | Origin::Patrol) => {
                    self.want(volume);
                    if timeout_at(deadline, freed).await.is_err() {
                        return Err(in_flight(volume));
                    }
                }
                Err(Origin::Request | Origin::Takeover) => return Err(in_flight(volume)),
            }
        }
    }

    /// Asks the running operation on `volume`, if any, to end early. Only work that can resume
    /// later does.
    pub(super) fn want(&self, volume: VolumeId) {
        if let Some(running) = self.0.volumes().get(&volume) {
            running.wanted.notify_one();
        }
    }

    /// Begins an operation, or returns the kind of the one in flight.
    fn try_begin(&self, volume: VolumeId, origin: Origin) -> Result<Operation, Origin> {
        let mut volumes = self.0.volumes();
        if let Some(other) = volumes.get(&volume) {
            return Err(other.origin);
        }
        let wanted = Arc::new(Notify::new());
        volumes.insert(volume, Running { origin, wanted: Arc::clone(&wanted) });
        Ok(Operation { volume, busy: Arc::clone(&self.0), wanted })
    }

    /// Begins a background operation once the earlier operations have ended.
    pub(super) async fn begin_queued(&self, volume: VolumeId) -> Operation {
        loop {
            let mut freed = core::pin::pin!(self.0.freed.notified());
            // Register first, so that an operation that ends from now on is not missed.
            freed.as_mut().enable();
            match self.try_begin(volume, Origin::Internal) {
                Ok(operation) => return operation,
                Err(_) => freed.await,
            }
        }
    }

    /// The kind of the operation in flight on `volume`, if any.
    pub(super) fn running(&self, volume: VolumeId) -> Option<Origin> {
        self.0.volumes().get(&volume).map(|running| running.origin)
    }
}

/// What started an operation on a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// An RPC whose caller is waiting.
    Request,
    /// A snapshot, revert or offline rebuild. Requests wait for it to end.
    Internal,
    /// Like `Internal`, but its engine may stop at any time, so a requested scrub does not share it.
    Patrol,
    /// Resuming a device of the previous daemon (R14), which may be in use.
    Takeover,
}

#[derive(Debug)]
struct Running {
    origin: Origin,
    /// Notified when a request is waiting for this operation to end.
    wanted: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Busy {
    volumes: Mutex<BTreeMap<VolumeId, Running>>,
    freed: Notify,
}

impl Busy {
    fn volumes(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Running>> {
        self.volumes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The lock on one volume's attachment; released on drop.
#[derive(Debug)]
pub(super) struct Operation {
    volume: VolumeId,
    busy: Arc<Busy>,
    wanted: Arc<Notify>,
}

impl Operation {
    /// Completes once a request is waiting for this operation, even if it began to wait earlier.
    pub(super) async fn wanted(&self) {
        self.wanted.notified().await;
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        self.busy.volumes().remove(&self.volume);
        self.busy.freed.notify_waiters();
    }
}

pub(super) fn in_flight(volume: VolumeId) -> Status {
    Status::aborted(
        ErrorCode::ConcurrentOperation
            .tag(format!("another operation on volume {volume} is in flight on this node")),
    )
}

/// Runs `work` in a task of its own, so that a cancelled call cannot leave it half done. `what` names it in
/// the error after a panic.
pub(super) async fn run_to_completion<T: Send + 'static>(
    what: &str,
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    let result = runtime::spawn(work).await;
    result.unwrap_or_else(|_| Err(Status::internal(format!("{what} ended unexpectedly"))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn request_waits_only_for_internal_work_and_asks_it_to_end() {
        let volume = VolumeId::default();
        for (origin, waits) in [
            (Origin::Internal, true),
            (Origin::Patrol, true),
            (Origin::Request, false),
            (Origin::Takeover, false),
        ] {
            let operations = Operations::default();
            let running = operations.try_begin(volume, origin).expect("the volume is free");
            let mut request = Box::pin(operations.begin_after_background(volume, Origin::Request));
            let answer = request.as_mut().now_or_never();
            assert_eq!(running.wanted().now_or_never().is_some(), waits, "{origin:?}");
            drop(running);
            match answer {
                Some(refusal) => assert!(!waits && refusal.is_err(), "{origin:?}"),
                None => assert!(waits && request.await.is_ok(), "{origin:?}"),
            }
        }
    }
}
