//! Waits for the snapshot of a large, busy volume, which can take longer than one request
//! (docs/internals/decisions/snapshots.md).

use client::Error;
use std::time::Duration;
use tokio::time::Instant;
use types::ErrorCode;

/// No request is started after this time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(150);

/// Repeats `take`, an idempotent call that takes a snapshot, while the cluster is working on it. With a
/// `timeout` from the user, it is called once.
pub async fn until_taken<T>(
    timeout: Option<Duration>,
    mut take: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    let begun = Instant::now();
    loop {
        match take().await {
            Err(error)
                if timeout.is_none()
                    && is_in_progress(&error)
                    && begun.elapsed() < RETRY_TIMEOUT =>
            {
                eprintln!(
                    "Waiting up to 3 minutes, because the replicas of a busy volume must catch up before a snapshot: {}",
                    error.message()
                );
            }
            result => return result,
        }
    }
}

fn is_in_progress(error: &Error) -> bool {
    let Error::Deadline { last: Some(status), .. } = error else { return false };
    let is_transport_error = std::error::Error::source(&**status).is_some();
    !is_transport_error
        && !matches!(error.error_code(), Some(ErrorCode::NoQuorum | ErrorCode::AttachedNodeDown))
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::DEFAULT_DEADLINE;

    #[tokio::test(start_paused = true)]
    async fn only_a_snapshot_in_progress_is_requested_again() {
        for (message, timeout, expected) in [
            ("still being taken".to_owned(), None, 5),
            ("still being taken".to_owned(), Some(DEFAULT_DEADLINE), 1),
            (ErrorCode::NoQuorum.tag("no leader"), None, 1),
            (ErrorCode::AttachedNodeDown.tag("n1"), None, 1),
        ] {
            let mut calls = 0;
            let take = async || -> Result<(), Error> {
                calls += 1;
                tokio::time::sleep(DEFAULT_DEADLINE).await;
                let last = Some(Box::new(tonic::Status::unavailable(&message)));
                Err(Error::Deadline { call: "CreateSnapshot", after: DEFAULT_DEADLINE, last })
            };
            assert!(until_taken(timeout, take).await.is_err());
            assert_eq!(calls, expected, "{message}");
        }
    }
}
