//! Operates nodes in the same way whether or not they are virtual machines.

use crate::cluster::{Lab, Plan};
use crate::machine::Job;
use crate::net::Filter;
use crate::state::State;
use crate::{daemons, exec};
use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The timeout of every step. It only ends a hang.
pub(super) const TIMEOUT: Duration = Duration::from_secs(180);
/// Runs the script `$1` as the [`Job`] with the path `$0`.
const RUN_JOB: &str = r#"sh -euc "$1"; echo $? >"$0.ending"; mv "$0.ending" "$0.ended""#;

/// Returns the directory of NFS-Ganesha, which the first call downloads.
///
/// # Errors
/// If `scripts/ganesha` of the source tree fails.
pub fn ganesha() -> Result<PathBuf> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/ganesha");
    Ok(exec::run::<&str>(script, &[])?.trim().into())
}

/// Changes a plan so that nodes 1 and 2 are virtual machines that can share volumes.
///
/// # Errors
/// As [`ganesha`].
pub fn plan(base: Plan) -> Result<Plan> {
    Ok(Plan { machines: [1, 2].into(), machine_mib: Some(640), ganesha: Some(ganesha()?), ..base })
}

fn is_machine(lab: &Lab, node: u64) -> Result<bool> {
    lab.check_node(node)?;
    let state = State::load(&lab.layout.dir)?.context("the lab no longer exists")?;
    Ok(state.machines.contains(&node))
}

/// Starts `script` with `sh -eu` on `node`.
///
/// # Errors
/// If there is no such node.
pub fn start(lab: &Lab, node: u64, script: &str) -> Result<Job> {
    if is_machine(lab, node)? {
        return Job::start(&lab.layout, node, script);
    }
    let path = lab.layout.log_dir(node).join(uuid::Uuid::new_v4().to_string());
    let arguments: [OsString; 4] = ["-c".into(), RUN_JOB.into(), (&path).into(), script.into()];
    let output = path.with_extension("output");
    daemons::spawn(&lab.layout.namespace(node), Path::new("sh"), &arguments, &output)?;
    Ok(Job::at(path))
}

/// Runs `script` with `sh -eu` on `node`, and returns its output.
///
/// # Errors
/// If it fails or hangs.
pub async fn sh(lab: &Lab, node: u64, script: &str) -> Result<String> {
    let job = start(lab, node, script)?;
    job.wait(TIMEOUT).await.with_context(|| format!("on node {node}: {script}"))
}

/// Stops the replicator or the CSI node plugin with `signal`, and waits until it is ready again.
///
/// # Errors
/// If it does not exit or does not come back.
pub async fn restart(lab: &Lab, node: u64, daemon: &str, signal: Signal) -> Result<()> {
    if is_machine(lab, node)? {
        let number = signal as i32;
        let script = format!(
            "read pid </run/{daemon}.pid; kill -{number} $pid
             while [ -e /proc/$pid ]; do sleep 0.2; done"
        );
        sh(lab, node, &script).await?;
    } else {
        lab.signal(node, daemon, signal, Some(TIMEOUT))?;
        lab.start(node)?;
    }
    lab.wait_ready([node]).await
}

/// Has the switch drop all frames between `node` and the other nodes. Its sockets stay usable.
///
/// # Errors
/// As [`Lab::set_filter`].
pub fn isolate(lab: &Lab, node: u64) -> Result<()> {
    lab.set_filter(node, None, Filter { loss_percent: 100.0, mtu: None })
}

/// Undoes [`isolate`].
///
/// # Errors
/// As [`Lab::set_filter`].
pub fn reconnect(lab: &Lab, node: u64) -> Result<()> {
    lab.set_filter(node, None, Filter::default())
}
