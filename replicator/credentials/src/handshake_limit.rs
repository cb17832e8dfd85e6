//! Limits the number of connections that are not authenticated yet.

use std::collections::VecDeque;
use tokio::task::AbortHandle;

const MAX_HANDSHAKES: usize = 512;

/// At the limit, the oldest handshake is aborted. If the newest were refused instead, silent
/// unauthenticated peers could lock out the cluster's own clients, whose handshakes take
/// milliseconds.
#[derive(Debug, Default)]
pub struct HandshakeLimit(VecDeque<AbortHandle>);

impl HandshakeLimit {
    /// Runs `handshake` as a task, which is aborted if it is the oldest when the limit is reached.
    pub fn spawn(&mut self, handshake: impl Future<Output = ()> + Send + 'static) {
        self.0.retain(|task| !task.is_finished());
        if self.0.len() >= MAX_HANDSHAKES
            && let Some(oldest) = self.0.pop_front()
        {
            oldest.abort();
        }
        self.0.push_back(tokio::spawn(handshake).abort_handle());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot::{self, error::TryRecvError};

    #[tokio::test]
    async fn oldest_handshake_is_aborted_at_the_limit() {
        let mut handshakes = HandshakeLimit::default();
        let mut tasks = VecDeque::new();
        for _ in 0..=MAX_HANDSHAKES {
            let (mut running, task) = oneshot::channel::<()>();
            handshakes.spawn(async move { running.closed().await });
            tasks.push_back(task);
        }
        assert!(tasks.pop_front().expect("the first").await.is_err());
        assert!(tasks.iter_mut().all(|task| task.try_recv() == Err(TryRecvError::Empty)));
    }
}
