//! A copy of a node that runs beside it, like a cloned virtual machine: the same data directory,
//! certificate and first pool, at another address.

use crate::cluster::Lab;
use crate::daemons::{self, REPLICATOR, config_file};
use crate::exec::run;
use crate::net;
use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

/// The time between taking the copy and starting it, in which the original gets newer data.
const AGE: Duration = Duration::from_secs(1);

/// The number under which the copy has its namespace, address and directory in the lab.
fn place(lab: &Lab) -> u64 {
    lab.nodes + 1
}

/// The address of the copy.
pub(super) fn address(lab: &Lab) -> Ipv4Addr {
    lab.layout.address(place(lab))
}

/// Copies `node`, and starts the copy's replicator.
pub(super) async fn start(lab: &Lab, node: u64) -> Result<()> {
    let layout = &lab.layout;
    let place = place(lab);
    fs::create_dir_all(layout.log_dir(place))?;
    // While the replicator is stopped, its files are as a power cut would leave them.
    lab.signal(node, REPLICATOR, Signal::SIGSTOP, None)?;
    let copied = copy_files(lab, node);
    lab.signal(node, REPLICATOR, Signal::SIGCONT, None)?;
    copied?;
    configure(lab, node)?;
    net::create_node(layout, place)?;
    sleep(AGE).await;
    let arguments = ["--config".into(), config_file(layout, place).into()];
    let log = layout.dir.join("copied-node.log");
    daemons::spawn(&layout.namespace(place), &lab.programs.join(REPLICATOR), &arguments, &log)?;
    Ok(())
}

fn copy_files(lab: &Lab, node: u64) -> Result<()> {
    let layout = &lab.layout;
    let place = place(lab);
    for (from, to) in [
        (layout.data_dir(node), layout.data_dir(place)),
        (layout.credentials(node), layout.credentials(place)),
        (layout.pool_file(node), layout.pool_file(place)),
    ] {
        run("cp", &[Path::new("--archive"), Path::new("--one-file-system"), &from, &to])?;
    }
    Ok(())
}

/// Writes the configuration of `node` with the paths and addresses of the copy.
fn configure(lab: &Lab, node: u64) -> Result<()> {
    let layout = &lab.layout;
    let place = place(lab);
    let original = fs::read_to_string(config_file(layout, node))?;
    // The list of initial voters must agree with the node's own address.
    let old_address = layout.control_address(node).to_string();
    let new_address = layout.control_address(place).to_string();
    let mut config: toml::Table = toml::from_str(&original.replace(&old_address, &new_address))?;
    for (key, value) in [
        ("data_dir", layout.data_dir(place).display().to_string()),
        ("credentials", layout.credentials(place).display().to_string()),
        ("pool", layout.pool_file(place).display().to_string()),
        ("control_socket", layout.control_socket(place).display().to_string()),
        ("data_address", layout.data_address(place).to_string()),
    ] {
        config.insert(key.into(), value.into());
    }
    Ok(fs::write(config_file(layout, place), toml::to_string(&config)?)?)
}

/// Stops the copy and deletes it. Its log stays in the lab's directory.
pub(super) fn remove(lab: &Lab) -> Result<()> {
    let place = place(lab);
    daemons::crash(&lab.layout, place)?;
    net::remove_node(&lab.layout, place)?;
    fs::remove_dir_all(lab.layout.node_dir(place)).context("deleting the copied node")
}
