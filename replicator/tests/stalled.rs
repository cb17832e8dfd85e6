//! A daemon with a hung thread exits, so that other nodes take over. A daemon that was paused as a
//! whole continues.

use crate::common::{HANG_TIMEOUT, addresses, until};
use client::Client;
use client::api::EventKind;
use hostio::watchdog::Timeouts;
use nix::sys::ptrace;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use types::{ClusterId, PoolId};
use uuid::Uuid;

/// A cluster of one node, in a process of its own.
struct Daemon {
    home: TempDir,
    process: Child,
}

fn spawn(config: &PathBuf) -> Child {
    let program = env!("CARGO_BIN_EXE_replicator");
    Command::new(program).arg("--config").arg(config).stderr(Stdio::null()).spawn().unwrap()
}

impl Daemon {
    async fn start() -> Self {
        let home = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let cluster = ClusterId(Uuid::new_v4());
        let at = |name: &str| home.path().join(name).display().to_string();
        fs::File::create(at("pool")).unwrap().set_len(256 << 20).unwrap();
        data::init_pool(at("pool").as_ref(), cluster, PoolId(Uuid::new_v4()), false).unwrap();
        let [control, data] = addresses();
        let config = format!(
            "node = 1\ncluster = \"{cluster}\"\npool = {:?}\ndata_dir = {:?}\ncontrol_socket = {:?}\n\
             control_address = \"{control}\"\ndata_address = \"{data}\"\n\
             peers = [{{ node = 1, control_address = \"{control}\" }}]\n",
            at("pool"),
            at("data"),
            at("socket"),
        );
        fs::write(home.path().join("config"), config).unwrap();
        let process = spawn(&home.path().join("config"));
        let daemon = Self { home, process };
        daemon.ready().await;
        daemon
    }

    fn client(&self) -> Client {
        let socket = self.home.path().join("socket");
        Client::new([format!("unix://{}", socket.display())]).unwrap().with_deadline(HANG_TIMEOUT)
    }

    async fn ready(&self) {
        let client = self.client();
        until("the daemon is ready", async || {
            client.get_node().await.is_ok_and(|node| node.ready).then_some(())
        })
        .await;
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.process.id().try_into().unwrap())
    }

    /// The thread of this name.
    fn thread(&self, name: &str) -> Pid {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid())).unwrap();
        let mut threads = threads.map(|thread| thread.unwrap());
        let is_it = |thread: &fs::DirEntry| {
            fs::read_to_string(thread.path().join("comm")).is_ok_and(|comm| comm.trim() == name)
        };
        let thread = threads.find(is_it).unwrap().file_name();
        Pid::from_raw(thread.to_str().unwrap().parse().unwrap())
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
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
    let mut daemon = Daemon::start().await;
    let thread = daemon.thread(name);
    tokio::task::spawn_blocking(move || hold(thread)).await.unwrap();
    assert_eq!(daemon.process.wait().unwrap().code(), Some(1));

    daemon.process = spawn(&daemon.home.path().join("config"));
    daemon.ready().await;
    let mut events = daemon.client().watch_events(0, "").await.unwrap();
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
    let mut daemon = Daemon::start().await;
    kill(daemon.pid(), Signal::SIGSTOP).unwrap();
    tokio::time::sleep(Timeouts::default().work + Duration::from_secs(2)).await;
    kill(daemon.pid(), Signal::SIGCONT).unwrap();
    // Give the watchdog time for a few checks after the pause.
    tokio::time::sleep(Timeouts::default().interval * 3).await;
    daemon.ready().await;
    assert_eq!(daemon.process.try_wait().unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn daemon_exits_for_a_hung_thread_but_not_after_sigstop() {
    tokio::join!(ends_without("metadata"), ends_without("data"), survives_a_stop());
}
