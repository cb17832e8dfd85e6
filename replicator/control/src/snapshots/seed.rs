//! Prepares a replica that is added to a volume, so that it shares the extents of a clone or source that
//! its pool already has ([`policy::family`]).

use super::part::Snapshots;
use super::take::{Visibility, take};
use crate::node::new_replica;
use crate::reports::SnapshotProtection;
use core::time::Duration;
use metadata::{Location, NewReplica};
use policy::family::Seed;
use runtime::{sleep, timeout};
use tonic::{Code, Status};
use types::VolumeId;

/// No other replica is added meanwhile. The leader aborts an attempt that is given up.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(15);
/// The delay before the second attempt. It doubles with each further one.
const RETRY_DELAY: Duration = Duration::from_millis(200);
const RETRIES: u32 = 5;

/// A new replica of `volume` in pool `at`. The protection of its seed must be kept until the replica has been
/// proposed. Without a seed the replica starts empty, because redundancy comes before sharing.
pub(crate) async fn additional_replica(
    snapshots: &Snapshots,
    volume: VolumeId,
    at: Location,
) -> (NewReplica, Option<SnapshotProtection<'_>>) {
    let empty = new_replica(at);
    let state = snapshots.node.meta.state();
    let seed = state.volumes.get(&volume).and_then(|record| {
        snapshots.heartbeats.with_targets(&state, |targets| targets.seed(record, at))
    });
    let relative = match seed {
        None => return (empty, None),
        Some(Seed::Origin(snapshot)) => {
            return (NewReplica { seed: Some(snapshot), ..empty }, None);
        }
        Some(Seed::Relative(relative)) => relative,
    };
    match with_retries(|| take(snapshots, relative, &Visibility::Hidden)).await {
        Ok((snapshot, protection)) => {
            (NewReplica { seed: Some(snapshot), ..empty }, Some(protection))
        }
        Err(status) => {
            tracing::warn!(%volume, %relative, error = status.message(), "a new replica will not share its relative's data");
            snapshots.heartbeats.record_failed_seed(relative);
            (empty, None)
        }
    }
}

/// Repeats `take` for at most [`SNAPSHOT_TIMEOUT`]. A relative whose rebuild has just ended may refuse a
/// snapshot until its engine has stopped.
async fn with_retries<T, F>(mut take: impl FnMut() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    let attempts = async {
        for retry in 0..RETRIES {
            match take().await {
                Err(status) if status.code() == Code::Unavailable => {}
                result => return result,
            }
            sleep(RETRY_DELAY * (1 << retry)).await;
        }
        take().await
    };
    timeout(SNAPSHOT_TIMEOUT, attempts)
        .await
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("the snapshot took too long")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::future::{pending, ready};

    #[tokio::test(start_paused = true)]
    async fn only_an_unavailable_relative_is_asked_again() {
        // The error, how often the relative gives it, and the expected attempts and result.
        let table = [
            (Code::Unavailable, 0, 1, Ok(())),
            (Code::Unavailable, 2, 3, Ok(())),
            (Code::Unavailable, u32::MAX, RETRIES + 1, Err(Code::Unavailable)),
            (Code::ResourceExhausted, 1, 1, Err(Code::ResourceExhausted)),
        ];
        for (code, refusals, expected_attempts, expected) in table {
            let mut attempts = 0;
            let take = || {
                attempts += 1;
                ready(if attempts <= refusals { Err(Status::new(code, "")) } else { Ok(()) })
            };
            assert_eq!(with_retries(take).await.map_err(|status| status.code()), expected);
            assert_eq!(attempts, expected_attempts, "{refusals} times {code:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn snapshot_that_hangs_times_out() {
        let result: Result<(), Status> = with_retries(pending).await;
        assert_eq!(result.map_err(|status| status.code()), Err(Code::DeadlineExceeded));
    }
}
