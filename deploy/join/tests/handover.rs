//! `holdfast-handover` with shell scripts as daemons.
#![allow(clippy::unwrap_used)]

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

/// Logs its life. After SIGTERM it keeps running for as long as the file `slow` exists.
const DAEMON: &str = r#"
    trap 'echo "$POD_UID stopping" >>log; while [ -e slow ]; do sleep 0.01; done
          echo "$POD_UID stopped" >>log; exit 0' TERM
    echo "$POD_UID started" >>log
    while :; do sleep 0.01; done"#;

struct Node {
    directory: tempfile::TempDir,
    role: String,
    expected: String,
}

struct Pod(Child);

impl Node {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let role = uuid::Uuid::new_v4().to_string();
        Self { directory, role, expected: String::new() }
    }

    fn command(&self, pod: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast-handover"));
        command.env("POD_UID", pod).arg(&self.role).current_dir(&self.directory).process_group(0);
        command
    }

    fn start(&self, pod: &str, script: &str) -> Pod {
        Pod(self.command(pod).args(["--", "sh", "-c", script]).spawn().unwrap())
    }

    fn probe(&self, pod: &str, program: &str) -> bool {
        self.command(pod).args(["--probe", "--", program]).output().unwrap().status.success()
    }

    /// Waits until exactly `lines` have been added to the log.
    fn logs(&mut self, lines: &[&str]) {
        self.expected.extend(lines.iter().map(|line| format!("{line}\n")));
        let read =
            || std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
        let deadline = Instant::now() + Duration::from_secs(60);
        while read().len() < self.expected.len() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(read(), self.expected);
    }
}

impl Pod {
    fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().cast_signed())
    }

    fn delete(&mut self) {
        kill(self.pid(), Signal::SIGTERM).unwrap();
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        if let Ok(None) = self.0.try_wait() {
            let _ = killpg(self.pid(), Signal::SIGKILL);
            let _ = self.0.wait();
        }
    }
}

#[test]
fn successor_starts_and_becomes_ready_only_after_the_old_daemon_has_exited() {
    let mut node = Node::new();
    let slow = node.directory.path().join("slow");
    std::fs::write(&slow, "").unwrap();
    let mut old = node.start("old", DAEMON);
    node.logs(&["old started"]);
    let mut new = node.start("new", DAEMON);
    node.logs(&["old stopping"]);
    assert!(!node.probe("new", "true"));
    std::fs::remove_file(slow).unwrap();
    node.logs(&["old stopped", "new started"]);
    assert!(node.probe("new", "true") && !node.probe("new", "false"));
    old.delete();
    new.delete();
    node.logs(&["new stopping", "new stopped"]);
}

#[test]
fn old_pod_resumes_when_its_successor_fails_or_is_killed() {
    let mut node = Node::new();
    let _old = node.start("old", DAEMON);
    node.logs(&["old started"]);
    assert_eq!(node.start("new", "exit 7").0.wait().unwrap().code(), Some(7));
    node.logs(&["old stopping", "old stopped", "old started"]);
    assert!(!node.probe("new", "true"));
    let new = node.start("new", DAEMON);
    node.logs(&["old stopping", "old stopped", "new started"]);
    drop(new);
    node.logs(&["old started"]);
}

/// After a reboot during an update, the old pod may be the last to start.
#[test]
fn displaced_pod_still_becomes_ready() {
    let mut node = Node::new();
    let _new = node.start("new", DAEMON);
    node.logs(&["new started"]);
    let mut old = node.start("old", DAEMON);
    node.logs(&["new stopping", "new stopped", "old started"]);
    assert!(node.probe("new", "true"));
    old.delete();
    node.logs(&["old stopping", "old stopped", "new started"]);
}

#[test]
fn old_pod_outlives_a_daemon_that_fails_to_resume() {
    let mut node = Node::new();
    let _old = node.start("old", &format!("rm broken && echo failed >>log && exit 1; {DAEMON}"));
    node.logs(&["old started"]);
    node.start("new", "touch broken").0.wait().unwrap();
    node.logs(&["old stopping", "old stopped", "failed", "old started"]);
}
