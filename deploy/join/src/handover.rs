//! Runs a node's daemon in one pod at a time, while an old and a new pod overlap
//! (docs/internals/decisions/upgrades.md).
//!
//! The right to run the daemon is a listening abstract Unix socket in the host's network namespace.
//! The kernel releases it when its owner dies, and it needs no disk. Every release must keep this
//! protocol:
//!
//! 1. The successor connects and sends one byte.
//! 2. The owner stops its daemon and closes the listener.
//! 3. The successor binds the name and closes the connection.
//! 4. The former owner stands by: it runs its daemon again if the name becomes free.

use anyhow::{Context as _, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use std::io::ErrorKind;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

/// The interval between attempts to bind the name.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// The delay before a resumed daemon that has exited is started again.
const RESTART_BACKOFF: Duration = Duration::from_secs(1);
/// How long a daemon may take to stop for a successor: the pod's termination grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The right to run one kind of daemon on this node.
#[derive(Debug)]
pub struct Role(String);

impl Role {
    /// The role of the daemon `name`, such as `replicator`.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self(format!("\0holdfast/{name}"))
    }

    /// Whether any pod runs the daemon.
    pub async fn is_taken(&self) -> bool {
        UnixStream::connect(&self.0).await.is_ok()
    }

    /// Whether the running container of the pod with UID `pod` has replaced its predecessor.
    pub async fn was_taken_by(&self, pod: &str) -> bool {
        self.marker(pod).is_taken().await
    }

    fn marker(&self, pod: &str) -> Self {
        Self(format!("{}/{pod}", self.0))
    }

    /// Takes the role over, and runs `daemon` whenever this process has it. Returns the daemon's
    /// status after SIGTERM, or when it exits without ever having been displaced. SIGTERM while
    /// standing by is a success.
    ///
    /// # Errors
    /// The daemon cannot be started, or a socket call fails.
    pub async fn run(&self, pod: &str, daemon: &mut Command) -> Result<ExitStatus> {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut listener = tokio::select! {
            _ = terminate.recv() => return Ok(ExitStatus::default()),
            listener = self.take_over() => listener?,
        };
        let marker = self.marker(pod).bind_when_free().await?;
        tokio::spawn(async move { while marker.accept().await.is_ok() {} });
        let program = daemon.as_std().get_program().display().to_string();
        let mut was_displaced = false;
        loop {
            let mut child = daemon.spawn().with_context(|| format!("starting {program}"))?;
            let successor = tokio::select! {
                status = child.wait() => {
                    // Kubernetes deletes an old pod that is not ready, and then updates the next
                    // node although the new pod has failed on this one.
                    if !was_displaced {
                        return Ok(status?);
                    }
                    None
                }
                _ = terminate.recv() => return stop(&mut child).await,
                successor = next_successor(&listener) => {
                    tracing::info!("another pod takes over; stopping {program} and standing by");
                    was_displaced = true;
                    Some(successor)
                }
            };
            if timeout(STOP_TIMEOUT, stop(&mut child)).await.is_err() {
                // Not awaited: one of its threads may hang in the kernel.
                child.start_kill()?;
            }
            drop(listener);
            let stand_by = async {
                match successor {
                    Some(mut successor) => drop(successor.read_u8().await),
                    None => sleep(RESTART_BACKOFF).await,
                }
                self.bind_when_free().await
            };
            listener = tokio::select! {
                biased;
                _ = terminate.recv() => return Ok(ExitStatus::default()),
                listener = stand_by => listener?,
            };
            tracing::warn!("no pod runs {program}; resuming in this one");
        }
    }

    async fn take_over(&self) -> Result<UnixListener> {
        let ask = async {
            // The owner may change meanwhile, and then the new one has to be asked.
            loop {
                if let Ok(mut owner) = UnixStream::connect(&self.0).await
                    && owner.write_u8(1).await.is_ok()
                {
                    tracing::info!("waiting for the previous pod's daemon to stop");
                    let _closed = timeout(2 * STOP_TIMEOUT, owner.read_u8()).await;
                }
                sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::select! {
            listener = self.bind_when_free() => listener,
            never = ask => never,
        }
    }

    async fn bind_when_free(&self) -> Result<UnixListener> {
        loop {
            match UnixListener::bind(&self.0) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => sleep(RETRY_INTERVAL).await,
                bound => return bound.with_context(|| format!("listening on @{}", &self.0[1..])),
            }
        }
    }
}

/// Waits for a request to hand over. Abstract sockets have no permissions, so the user is checked.
async fn next_successor(listener: &UnixListener) -> UnixStream {
    loop {
        if let Ok((mut peer, _)) = listener.accept().await
            && peer.peer_cred().is_ok_and(|credentials| credentials.uid() == geteuid().as_raw())
            && peer.read_u8().await.is_ok()
        {
            return peer;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn stop(child: &mut Child) -> Result<ExitStatus> {
    if let Some(pid) = child.id() {
        kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM)?;
    }
    Ok(child.wait().await?)
}
