//! Carries the control API through `kubectl exec`, for commands that stream a local file.
//!
//! ```text
//! holdfast ─▶ private Unix socket ─▶ kubectl exec ─▶ holdfast tunnel, in a pod ─▶ the leader
//! ```
//!
//! The pod presents its node's certificate, as it does for every other command.

use crate::remote;
use crate::target::TargetOptions;
use anyhow::{Context as _, Result};
use client::api::ClusterView;
use client::{Client, Endpoint, credentials};
use std::os::fd::OwnedFd;
use std::process::Command;
use tempfile::TempDir;
use tokio::io::{self, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

/// Returns a client that runs in this process. On Kubernetes, it works for as long as the returned
/// directory exists.
///
/// # Errors
/// If no pod can reach the leader.
pub async fn connect(options: &TargetOptions) -> Result<(Client, Option<TempDir>)> {
    let Some(kubectl) = options.kubernetes()? else {
        return Ok((options.connect().await?.client(), None));
    };
    let (namespace, pod) = remote::connected_pod(&kubectl, options).await?;
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let directory = tempfile::Builder::new().prefix("holdfast-").permissions(private).tempdir()?;
    let socket = directory.path().join("tunnel");
    let listener = UnixListener::bind(&socket).with_context(|| socket.display().to_string())?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut exec = kubectl.command(&["exec", "--stdin", "-n", &namespace, &pod]);
            exec.args(["-c", "replicator", "--", "holdfast", "tunnel"]);
            if let Err(error) = start(exec, stream) {
                tracing::error!(%error, "{}", kubectl.cannot_start());
            }
        }
    });
    let timeout = options.timeout.map_or(client::DEFAULT_DEADLINE, core::time::Duration::from_secs);
    let client = Client::of(vec![Endpoint::Unix(socket)]).without_redirects();
    Ok((client.with_deadline(timeout).for_images(), Some(directory)))
}

/// kubectl ends when the connection is closed, also if this process is killed.
fn start(mut exec: Command, stream: UnixStream) -> io::Result<()> {
    let stream = stream.into_std()?;
    stream.set_nonblocking(false)?;
    let socket = OwnedFd::from(stream);
    exec.stdin(socket.try_clone()?).stdout(socket);
    tokio::process::Command::from(exec).spawn().map(drop)
}

/// Implements `holdfast tunnel`. The process exits when either side closes.
///
/// # Errors
/// If the leader cannot be reached.
pub async fn serve(client: &Client) -> Result<()> {
    client.view_cluster(ClusterView::NeedsAttention).await?;
    match client.leader().context("the cluster has no leader")? {
        Endpoint::Unix(path) => relay(UnixStream::connect(path).await?).await,
        Endpoint::Tcp(address) => {
            relay(credentials::connect(client.credentials().as_ref(), address, None).await?).await;
        }
    }
    // The runtime would wait for a pending read of standard input.
    std::process::exit(0)
}

/// An error only ends the relay. The client reports its broken connection.
async fn relay(leader: impl AsyncRead + AsyncWrite) {
    let (from_leader, to_leader) = io::split(leader);
    tokio::select! {
        _ = forward(io::stdin(), to_leader) => {}
        _ = forward(from_leader, io::stdout()) => {}
    }
}

/// Like [`io::copy`], whose small buffer would cost a thread switch for every 8 KiB.
async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    while let bytes @ 1.. = from.read(&mut buffer).await? {
        to.write_all(&buffer[..bytes]).await?;
        to.flush().await?;
    }
    Ok(())
}
