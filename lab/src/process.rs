//! Finds and kills processes by pid and start time, or by network namespace. A pid or a name alone
//! is never enough, because pids are reused.

use anyhow::{Context as _, Result, bail};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

/// Timeout for a process to exit after a signal. It only ends a hang: even after SIGKILL, a process
/// can be blocked on a slow or failing disk.
pub const EXIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Identifies one process permanently: a reused pid has a different start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    /// The pid in the machine's own PID namespace.
    pub pid: i32,
    /// Clock ticks after boot at which it started (field 22 of /proc/PID/stat).
    pub start_time: u64,
}

impl ProcessId {
    /// The process that has `pid` now; `None` if there is none.
    #[must_use]
    pub fn of(pid: i32) -> Option<Self> {
        stat(pid).map(|(_, start_time)| Self { pid, start_time })
    }

    /// Whether the process is still running. A zombie is not.
    #[must_use]
    pub fn is_alive(self) -> bool {
        reap(self.pid);
        matches!(stat(self.pid), Some((state, start)) if start == self.start_time && state != 'Z')
    }

    /// Whether all its threads have exited. A process is a zombie as soon as its first thread has,
    /// but keeps its ports until the last one follows.
    #[must_use]
    pub fn has_closed_files(self) -> bool {
        let threads =
            || std::fs::read_dir(format!("/proc/{}/task", self.pid)).map_or(0, Iterator::count);
        !self.is_alive() && (Self::of(self.pid) != Some(self) || threads() <= 1)
    }

    /// Sends `signal`. It is not an error if the process has already exited.
    ///
    /// # Errors
    /// If the kernel refuses it.
    pub fn signal(self, signal: Signal) -> Result<()> {
        if !self.is_alive() {
            return Ok(());
        }
        match kill(Pid::from_raw(self.pid), signal) {
            Ok(()) | Err(Errno::ESRCH) => Ok(()),
            Err(errno) => bail!("sending {signal} to process {}: {errno}", self.pid),
        }
    }
}

/// Reaps `pid` if it is a child of this process and has exited.
fn reap(pid: i32) {
    // ECHILD means that the process has another parent, which reaps it.
    let _ = waitpid(Pid::from_raw(pid), Some(WaitPidFlag::WNOHANG));
}

/// State letter and start time from /proc/PID/stat.
fn stat(pid: i32) -> Option<(char, u64)> {
    parse_stat(&std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

fn parse_stat(text: &str) -> Option<(char, u64)> {
    // The command name may contain spaces and parentheses, so count from the last parenthesis.
    let mut fields = text[text.rfind(')')? + 1..].split_ascii_whitespace();
    let state = fields.next()?.chars().next()?;
    let start_time = fields.nth(18)?.parse().ok()?;
    Some((state, start_time))
}

/// Every process whose network namespace is the one bound at `namespace` (a file in /run/netns).
///
/// # Errors
/// If /proc cannot be listed. A namespace file that is not there has no processes.
pub fn in_network_namespace(namespace: &Path) -> Result<Vec<ProcessId>> {
    let Ok(expected) = std::fs::metadata(namespace) else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").context("listing /proc")? {
        let Ok(entry) = entry else { continue };
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        let Ok(theirs) = std::fs::metadata(entry.path().join("ns/net")) else { continue };
        if (theirs.dev(), theirs.ino()) == (expected.dev(), expected.ino()) {
            found.extend(ProcessId::of(pid).filter(|process| process.is_alive()));
        }
    }
    Ok(found)
}

/// Those processes of a network namespace whose program is called `name` (at most 15 bytes).
///
/// # Errors
/// As [`in_network_namespace`].
pub fn named_in_network_namespace(namespace: &Path, name: &str) -> Result<Vec<ProcessId>> {
    // The kernel keeps only the first 15 bytes of a name (proc_pid_comm(5)).
    let name = name.get(..15).unwrap_or(name);
    let mut found = in_network_namespace(namespace)?;
    found.retain(|process| {
        std::fs::read_to_string(format!("/proc/{}/comm", process.pid))
            .is_ok_and(|comm| comm.trim_end() == name)
    });
    Ok(found)
}

/// Kills every process in a network namespace, as if its machine had halted. All are stopped first,
/// so that none can react to another's death, for example by restarting it.
///
/// # Errors
/// If a process is still there after `limit` (stuck in the kernel).
pub fn end_network_namespace(namespace: &Path, limit: Duration) -> Result<()> {
    let mut stopped: Vec<ProcessId> = Vec::new();
    loop {
        let fresh: Vec<ProcessId> = in_network_namespace(namespace)?
            .into_iter()
            .filter(|process| !stopped.contains(process))
            .collect();
        if fresh.is_empty() {
            return kill_all(&stopped, limit);
        }
        for process in &fresh {
            process.signal(Signal::SIGSTOP)?;
        }
        stopped.extend(fresh);
    }
}

/// Sends SIGKILL to all `processes` and waits until they have exited.
///
/// # Errors
/// If a process is still there after `limit` (stuck in the kernel).
pub fn kill_all(processes: &[ProcessId], limit: Duration) -> Result<()> {
    for process in processes {
        process.signal(Signal::SIGKILL)?;
    }
    for process in processes {
        if !wait_until(limit, || !process.is_alive()) {
            bail!("process {} is still running {limit:?} after SIGKILL", process.pid);
        }
    }
    Ok(())
}

/// Returns the first child of `pid`, if it has one.
pub(crate) fn only_child(pid: i32) -> Option<ProcessId> {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
    ProcessId::of(children.split_ascii_whitespace().next()?.parse().ok()?)
}

/// Polls `done` every 10 ms. Returns true once it holds, or false after `limit`.
pub fn wait_until(limit: Duration, mut done: impl FnMut() -> bool) -> bool {
    kit::wait::poll(limit, Duration::from_millis(10), || done().then_some(())).is_some()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn stat_parses_name_with_parentheses() {
        let line = "42 (a) b (c) S 1 42 42 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 777 1 2 3";
        assert_eq!(parse_stat(line), Some(('S', 777)));
        assert_eq!(parse_stat("nothing"), None);
    }

    #[test]
    fn process_is_identified_by_pid_and_start_time() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let process = ProcessId::of(i32::try_from(child.id()).unwrap()).unwrap();
        assert!(process.is_alive());
        assert!(!ProcessId { start_time: process.start_time + 1, ..process }.is_alive());
        kill_all(&[process], EXIT_TIMEOUT).unwrap();
        assert!(!process.is_alive());
        assert!(child.wait().is_err(), "its exit status was collected already");
    }
}
