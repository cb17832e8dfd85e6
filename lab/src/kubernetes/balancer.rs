//! HAProxy in the hub, which is the one address of the API servers of a stacked control plane.
//!
//! As by default, it leaves the connections to a server open when that fails its health check.

use super::Cluster;
use super::cluster::STEP_TIMEOUT;
use super::network::API_PORT;
use crate::daemons::spawn;
use crate::layout::Layout;
use crate::process::wait_until;
use anyhow::{Context as _, Result, ensure};
use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

const PROGRAM: &str = "/usr/sbin/haproxy";

fn socket(cluster: &Cluster) -> PathBuf {
    cluster.layout.dir.join("haproxy.sock")
}

/// Starts the load balancer. The API servers need not run yet.
pub(super) fn start(cluster: &Cluster) -> Result<()> {
    let layout = &cluster.layout;
    let mut config = format!(
        "global
           maxconn 1000
           stats socket {} level admin
         listen api
           bind {}
           timeout connect 500ms
           timeout client 1d
           timeout server 1d
           timeout check 10s
           retries 3
           option redispatch 1
           option httpchk GET /readyz?exclude=etcd&exclude=etcd-readiness
           default-server check check-ssl verify none inter 2s fastinter 500ms downinter 500ms fall 2 rise 1\n",
        socket(cluster).display(),
        cluster.api()
    );
    for node in 1..=cluster.nodes {
        config +=
            &format!("server {} {}:{API_PORT}\n", Layout::node_name(node), layout.address(node));
    }
    let file = layout.dir.join("haproxy.cfg");
    fs::write(&file, config)?;
    ensure!(
        Path::new(PROGRAM).exists(),
        "--stacked needs {PROGRAM}: run scripts/prerequisites cluster"
    );
    let arguments = ["-db".into(), "-f".into(), file.into()];
    spawn(&layout.hub(), Path::new(PROGRAM), &arguments, &layout.dir.join("haproxy.log")).map(drop)
}

/// Closes all connections to the other API servers, and waits until kubelet and kube-proxy of every node
/// have reconnected to the one on `node`.
pub(super) fn concentrate_on(cluster: &Cluster, node: u64) -> Result<()> {
    let others = Vec::from_iter((1..=cluster.nodes).filter(|other| *other != node));
    for other in &others {
        ask(
            cluster,
            &format!("disable server api/n{other}; shutdown sessions server api/n{other}"),
        )?;
    }
    let reconnected = wait_until(STEP_TIMEOUT, || has_all_clients(cluster).unwrap_or(false));
    for other in &others {
        ask(cluster, &format!("enable server api/n{other}"))?;
    }
    ensure!(reconnected, "the nodes do not use the load balancer; pass --stacked balancer");
    Ok(())
}

fn has_all_clients(cluster: &Cluster) -> Result<bool> {
    let sessions = ask(cluster, "show sess")?;
    let count = |node| sessions.matches(&format!("src={}:", cluster.layout.address(node))).count();
    Ok((1..=cluster.nodes).all(|node| count(node) >= 2))
}

/// Sends commands of HAProxy's runtime API, and returns the answer.
fn ask(cluster: &Cluster, commands: &str) -> Result<String> {
    let mut stream = UnixStream::connect(socket(cluster)).context("reaching the load balancer")?;
    writeln!(stream, "{commands}")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
