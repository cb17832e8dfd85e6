//! Metadata members on real files, connected by channels.
#![allow(clippy::unwrap_used)]

use super::applied::db::Call;
use super::*;
use hostio::watchdog::{Timeouts, Watchdog};
use metadata::{Command, Done, NodeInfo, PoolInfo, ProposeError, Role};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::mpsc;
use types::{ClusterId, EngineInstance, NodeId, PoolId};
use uuid::Uuid;

type Routes = Arc<Mutex<BTreeMap<NodeId, MetaHandle>>>;

fn config(dir: &Path, node: u64, voters: u64) -> MetaConfig {
    MetaConfig {
        node: NodeId(node),
        cluster: ClusterId(Uuid::from_u128(1)),
        dir: dir.join(node.to_string()),
        initial_voters: (1..=voters).map(NodeId).collect(),
        watchdog: Watchdog::default(),
    }
}

/// Starts a member whose messages go to the others in `routes`.
fn run(dir: &Path, node: u64, voters: u64, routes: &Routes) -> MetaHandle {
    let (sender, mut outbound) = mpsc::channel::<(NodeId, Vec<u8>)>(1024);
    let handle = start(config(dir, node, voters), sender).unwrap().handle;
    routes.lock().unwrap().insert(NodeId(node), handle.clone());
    let routes = Arc::clone(routes);
    tokio::spawn(async move {
        while let Some((to, message)) = outbound.recv().await {
            let target = routes.lock().unwrap().get(&to).cloned();
            if let Some(target) = target {
                target.receive(NodeId(node), message);
            }
        }
    });
    handle
}

async fn leader(handles: &[MetaHandle]) -> MetaHandle {
    let mut status = handles[0].watch_status();
    let known = status.wait_for(|status| status.leader.is_some()).await.unwrap().leader.unwrap();
    let found = handles.iter().find(|h| h.raft_status().node == known).unwrap().clone();
    found.watch_status().wait_for(|status| status.role == Role::Leader).await.unwrap();
    found
}

fn register(node: u64) -> Command {
    Command::RegisterNode(NodeInfo {
        node: NodeId(node),
        name: format!("node{node}"),
        control_address: "127.0.0.1:7420".into(),
        data_address: "127.0.0.1:7421".into(),
        pools: vec![PoolInfo::new(
            PoolId(Uuid::from_u128(u128::from(node))),
            String::new(),
            10 << 30,
        )],
        zone: None,
        process: EngineInstance(Uuid::from_u128(4)),
        build: metadata::Build::current(),
    })
}

#[tokio::test]
async fn three_members_agree_restart_and_agree_again() {
    let dir = TempDir::new().unwrap();
    let routes = Routes::default();
    let handles: Vec<_> = (1..=3).map(|node| run(dir.path(), node, 3, &routes)).collect();
    let leading = leader(&handles).await;
    let mut events = handles[0].events(0);
    let mut last = 0;
    for node in 1..=3 {
        let (index, outcome) = leading.propose(register(node)).await.unwrap();
        assert_eq!(outcome, Ok(Done::Ok));
        last = index;
    }
    let read = leading.read_index().await.unwrap();
    assert!(read >= last);
    for handle in &handles {
        handle.wait_applied(read).await.unwrap();
        assert_eq!(handle.state().nodes.len(), 3);
    }
    for node in 1..=3 {
        assert_eq!(events.next().await.unwrap().node, Some(NodeId(node)));
    }
    let follower = handles.iter().find(|h| h.raft_status().role != Role::Leader).unwrap();
    let refused = follower.propose(register(1)).await;
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: leading.raft_status().leader }));

    routes.lock().unwrap().clear();
    for handle in &handles {
        handle.shutdown().await;
    }
    assert_eq!(events.next().await, None);
    assert_eq!(leading.propose(register(1)).await, Err(ProposeError::Shutdown));
    drop((handles, leading));

    let handles: Vec<_> = (1..=3).map(|node| run(dir.path(), node, 3, &routes)).collect();
    assert_eq!(handles[0].state().nodes.len(), 3, "from the applied state, before any leader");
    let leading = leader(&handles).await;
    let (index, _) = leading.propose(register(2)).await.unwrap();
    handles[0].wait_applied(index).await.unwrap();
    for handle in &handles {
        handle.shutdown().await;
    }
}

/// While sled hangs, more commands commit than the log retains. The next start still has all of
/// them.
#[tokio::test]
async fn commands_commit_while_sled_hangs() {
    let dir = TempDir::new().unwrap();
    let watchdog = Watchdog::default();
    let ms = Duration::from_millis;
    let timeouts = Timeouts { interval: ms(10), work: ms(300), disk: Duration::from_secs(60) };
    watchdog.start(timeouts, |_, _, _| {}).unwrap();
    let hangs = Arc::new(AtomicBool::new(false));
    let (release, held) = std::sync::mpsc::channel::<()>();
    let held = Mutex::new(held);
    let hung = Arc::clone(&hangs);
    let gate = move |call| {
        if call == Call::Write && !hung.swap(true, Ordering::Relaxed) {
            let _ = held.lock().unwrap().recv();
        }
    };
    let config = MetaConfig { watchdog, ..config(dir.path(), 1, 1) };
    let log = config.dir.join("raft.wal");
    let handle = thread::start_with(config, mpsc::channel(16).0, Arc::new(gate)).unwrap().handle;
    handle.watch_status().wait_for(|status| status.role == Role::Leader).await.unwrap();
    let mut longest = 0;
    let mut last = 0;
    while !hangs.load(Ordering::Relaxed) || last < 5000 {
        let some = (0..100).map(|_| handle.propose(register(1)));
        for done in futures::future::join_all(some).await {
            last = last.max(done.unwrap().0);
        }
        longest = longest.max(std::fs::metadata(&log).unwrap().len());
    }
    let length = std::fs::metadata(&log).unwrap().len();
    assert!(length < longest / 2, "the log is not cut: {length} bytes after {longest}");
    let state = handle.state();
    handle.shutdown().await;
    drop((handle, release));
    let handle = run(dir.path(), 1, 1, &Routes::default());
    assert_eq!(handle.state().applied, state.applied);
    handle.shutdown().await;
}

/// The copied directory is what SIGKILL leaves: the log, and an older state.
#[tokio::test]
async fn catch_up_applies_all_earlier_commits() {
    let proposer = |meta: &MetaHandle| {
        control::Proposer::new(
            NodeId(1),
            client::Client::of(Vec::new()),
            meta.clone(),
            BTreeMap::new(),
        )
    };
    let dir = TempDir::new().unwrap();
    let [before, after] = ["before", "after"].map(|name| dir.path().join(name));
    let first = run(&before, 1, 1, &Routes::default());
    let node = NodeId(2);
    let add = Command::AddNode { node, name: "two".into(), control_address: "127.0.0.1:1".into() };
    proposer(&first).propose(add, Duration::from_secs(120)).await.unwrap();
    let copied = std::process::Command::new("cp").arg("-r").args([&before, &after]).status();
    assert!(copied.unwrap().success());
    let second = run(&after, 1, 1, &Routes::default());
    proposer(&second).catch_up(Duration::from_secs(120)).await.unwrap();
    assert!(second.state().nodes.contains_key(&node));
    first.shutdown().await;
    second.shutdown().await;
}
