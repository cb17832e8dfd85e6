//! Makes a lab's web UI reachable from a browser on the host.
//!
//! The controller serves the page on its node's loopback interface. A forwarder process inherits a
//! listening socket on the host's loopback. It runs in the hub, so it exits with the lab but is not
//! affected when that node crashes or is cut off.

use crate::daemons::{HOLDFAST_LAB, spawn_with_input};
use crate::layout::{Layout, WEB_PORT};
use anyhow::{Context as _, Result, anyhow};
use nix::sched::{CloneFlags, setns};
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

/// Arguments of the forwarder, whose standard input is the listening socket.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Network namespace of the controller's node.
    namespace: String,
}

fn address_file(layout: &Layout) -> PathBuf {
    layout.dir.join("web.address")
}

/// Forwards a free port on the host's loopback to the web UI of the controller on `node`.
///
/// # Errors
/// If there is no port, or the forwarder cannot be started.
pub fn open(layout: &Layout, programs: &Path, node: u64) -> Result<()> {
    let socket = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .context("binding a port for the web UI")?;
    socket.set_nonblocking(true)?;
    fs::write(address_file(layout), socket.local_addr()?.to_string())?;
    let arguments = ["forward".into(), layout.namespace(node).into()];
    let program = programs.join(HOLDFAST_LAB);
    let log = layout.log_dir(node).join("forward.log");
    spawn_with_input(&layout.hub(), &program, &arguments, &log, OwnedFd::from(socket).into())?;
    Ok(())
}

/// Returns the page's URL with a sign-in token, if [`open`] was called.
#[must_use]
pub fn link(layout: &Layout) -> Option<String> {
    let address = fs::read_to_string(address_file(layout)).ok()?;
    Some(format!("http://{address}/#token={}", fs::read_to_string(layout.web_token()).ok()?))
}

/// Forwards until killed.
///
/// # Errors
/// If the namespace cannot be entered, or accepting fails.
pub fn run(arguments: &Arguments) -> Result<()> {
    let namespace = File::open(Layout::namespace_path(&arguments.namespace))?;
    let socket = std::io::stdin().as_fd().try_clone_to_owned()?;
    // Only this thread enters the node's namespace, so the process still belongs to the hub.
    let thread = std::thread::spawn(move || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(forward(socket))
    });
    thread.join().map_err(|_| anyhow!("the forwarding thread panicked"))?
}

async fn forward(socket: OwnedFd) -> Result<()> {
    let listener = TcpListener::from_std(socket.into())?;
    loop {
        let (mut browser, _) = listener.accept().await.context("accepting")?;
        // An error closes the connection, which the browser sees.
        tokio::spawn(async move {
            let mut controller = TcpStream::connect((Ipv4Addr::LOCALHOST, WEB_PORT)).await?;
            browser.set_nodelay(true)?;
            controller.set_nodelay(true)?;
            copy_bidirectional(&mut browser, &mut controller).await
        });
    }
}
