//! A delay line between a node and the switch. It is a process, because many kernels lack netem.
//!
//! ```text
//! eth0 ─ portN ─ cableN (a bridge) ─ nearN ─ the process ─ farN ─ br0
//! ```

use super::topology::{ip_in, port};
use crate::clock;
use crate::daemons::{HOLDFAST_LAB, spawn};
use crate::layout::Layout;
use crate::process::wait_until;
use anyhow::{Context as _, Result, ensure};
use hostio::tap;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

/// Frames that the line holds. The interface queues as many again, and drops the rest.
const QUEUE_FRAMES: usize = 16_384;
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Arguments of the delay line's process.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Node number.
    node: u64,
    /// Delay of each frame that the node sends.
    microseconds: u64,
}

fn cable(node: u64) -> String {
    format!("cable{node}")
}

fn near(node: u64) -> String {
    format!("near{node}")
}

/// The switch's port for `node` while it has a delay line.
pub(super) fn far(node: u64) -> String {
    format!("far{node}")
}

/// Replaces the delay line of `node`, or removes it if `delay` is zero. Frames in it are lost.
pub(super) fn set(layout: &Layout, programs: &Path, node: u64, delay: Duration) -> Result<()> {
    let hub = layout.hub();
    let link = |args: &[&str]| ip_in(&hub, &[&["link"], args].concat());
    let port = port(node);
    let cable = cable(node);
    let near = near(node);
    let far = far(node);
    link(&["set", &port, "master", "br0"])?;
    for interface in [&cable, &near, &far] {
        if link(&["show", interface]).is_ok() {
            link(&["del", interface])?;
        }
    }
    if delay.is_zero() {
        return Ok(());
    }
    let args = ["delay-line".to_owned(), node.to_string(), delay.as_micros().to_string()];
    let log = layout.dir.join("delay-line.log");
    let process = spawn(&hub, &programs.join(HOLDFAST_LAB), &args.map(Into::into), &log)?;
    let started = || link(&["show", &far]).is_ok() || !process.is_alive();
    ensure!(
        wait_until(START_TIMEOUT, started) && process.is_alive(),
        "the delay line of node {node} did not start; see {}",
        log.display()
    );
    link(&["add", &cable, "up", "type", "bridge"])?;
    let queue = QUEUE_FRAMES.to_string();
    link(&["set", &near, "txqueuelen", &queue, "master", &cable, "up"])?;
    link(&["set", &far, "txqueuelen", &queue, "master", "br0", "up"])?;
    link(&["set", &port, "master", &cable])
}

/// Creates the line's two interfaces, and forwards frames until both are deleted.
pub fn run(arguments: &Arguments) -> Result<()> {
    let create = |name: String| tap::create(&name).with_context(|| format!("creating TAP {name}"));
    let near = &create(near(arguments.node))?;
    let far = &create(far(arguments.node))?;
    let delay = Duration::from_micros(arguments.microseconds);
    // The default slack would add 50 µs to each delay.
    nix::sys::prctl::set_timerslack(1_000)?;
    let (line, delayed) = sync_channel(QUEUE_FRAMES);
    thread::scope(|scope| {
        scope.spawn(|| receive(far, |frame| send(near, frame)));
        scope.spawn(move || {
            receive(near, |frame| drop(line.send((clock::now().after(delay), frame.to_vec()))));
        });
        for (due, frame) in delayed {
            thread::sleep(due.since(clock::now()));
            send(far, &frame);
        }
    });
    Ok(())
}

fn receive(mut tap: &File, mut forward: impl FnMut(&[u8])) {
    let mut frame = vec![0; tap::MAX_FRAME];
    while let Ok(len) = tap.read(&mut frame) {
        forward(&frame[..len]);
    }
}

fn send(mut tap: &File, frame: &[u8]) {
    // An interface that is down loses the frame, as a real one does.
    let _ = tap.write_all(frame);
}
