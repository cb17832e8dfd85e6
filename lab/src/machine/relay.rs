//! Relays a Unix socket on the host to a TCP address in a virtual machine.

use anyhow::{Context as _, Result};
use client::credentials::{self, Credentials};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{BufReader, copy_bidirectional};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

/// Timeout for connecting to the machine, which never responds while it is powered off.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of the relay process.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// The Unix socket to listen on. An existing one is replaced.
    #[arg(long)]
    socket: PathBuf,
    /// The address to connect to.
    #[arg(long)]
    to: SocketAddr,
    /// The node's certificate and key (PEM), for clients that present none of their own.
    #[arg(long)]
    credentials: PathBuf,
}

/// Relays until killed.
///
/// # Errors
/// If listening or accepting fails.
pub async fn run(arguments: Arguments) -> Result<()> {
    let listener = listen(&arguments.socket)?;
    let credentials = Credentials::follow(&arguments.credentials)?;
    loop {
        let (stream, _) = listener.accept().await.context("accepting")?;
        tokio::spawn(relay(stream, arguments.to, credentials.clone()));
    }
}

fn listen(socket: &Path) -> Result<UnixListener> {
    match std::fs::remove_file(socket) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
        _ => {}
    }
    UnixListener::bind(socket).with_context(|| format!("listening on {}", socket.display()))
}

/// Copies data both ways. When either side closes, both connections are closed.
async fn relay(from: UnixStream, to: SocketAddr, credentials: Credentials) {
    let mut from = BufReader::new(from);
    let Ok(has_own) = credentials::starts_with_tls(&mut from).await else { return };
    let credentials = if has_own { None } else { Some(&credentials) };
    let connecting = credentials::connect(credentials, to, None);
    if let Ok(Ok(mut to)) = timeout(CONNECT_TIMEOUT, connecting).await {
        let _ = copy_bidirectional(&mut from, &mut to).await;
    }
}
