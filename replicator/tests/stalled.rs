//! A daemon with a hung thread exits, so that other nodes take over. A daemon that was paused as a
//! whole continues.

use crate::common::{Cluster, failure_of};
use client::api::EventKind;
use hostio::watchdog::Timeouts;
use nix::sys::ptrace;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use std::fs;
use std::time::Duration;

fn thread_named(process: Pid, name: &str) -> Pid {
    let threads = fs::read_dir(format!("/proc/{process}/task")).unwrap();
    let mut threads = threads.map(|thread| thread.unwrap());
    let has_name = |thread: &fs::DirEntry| {
        fs::read_to_string(thread.path().join("comm")).is_ok_and(|comm| comm.trim() == name)
    };
    let thread = threads.find(has_name).unwrap().file_name();
    Pid::from_raw(thread.to_str().unwrap().parse().unwrap())
}

/// Stops the thread until its process exits. Blocking.
fn hold(thread: Pid) {
    ptrace::seize(thread, ptrace::Options::empty()).unwrap();
    ptrace::interrupt(thread).unwrap();
    loop {
        match waitpid(thread, Some(WaitPidFlag::__WALL)).unwrap() {
            WaitStatus::Exited(..) | WaitStatus::Signaled(..) => return,
            _ => {}
        }
    }
}

async fn ends_without(name: &'static str) {
    // A thread that happens to be held while it writes the Raft log gets the I/O timeout.
    let mut cluster = Cluster::start_with(1, |daemon| {
        daemon.set("io-timeout-seconds", Timeouts::default().disk.as_secs());
    })
    .await;
    let thread = thread_named(cluster.node(1).pid().unwrap(), name);
    tokio::task::spawn_blocking(move || hold(thread)).await.unwrap();
    failure_of(cluster.node(1)).await;

    cluster.node(1).start().unwrap();
    cluster.ready(1).await;
    let mut events = cluster.client(1).watch_events(0, "").await.unwrap();
    loop {
        let event = events.message().await.unwrap().unwrap();
        assert!(event.unix_ms > 0, "{event:?}");
        if event.kind() == EventKind::DaemonCrashed {
            assert!(event.message.contains(&format!("its {name} thread")), "{}", event.message);
            return;
        }
    }
}

async fn survives_a_stop() {
    let mut cluster = Cluster::start_with(1, |_| {}).await;
    cluster.node(1).signal(Signal::SIGSTOP).unwrap();
    tokio::time::sleep(Timeouts::default().work + Duration::from_secs(2)).await;
    cluster.node(1).signal(Signal::SIGCONT).unwrap();
    // Give the watchdog time for a few checks after the pause.
    tokio::time::sleep(Timeouts::default().interval * 3).await;
    cluster.ready(1).await;
    assert_eq!(cluster.node(1).try_wait().unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn daemon_exits_for_a_hung_thread_but_not_after_sigstop() {
    tokio::join!(ends_without("metadata"), ends_without("data"), survives_a_stop());
}
