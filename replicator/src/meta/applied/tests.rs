#![allow(clippy::unwrap_used)]

use super::batch::{HEADER_KEY, key};
use super::db::{Call, SET_ASIDE, newest, open_sled, path};
use super::*;
use hostio::watchdog::Timeouts;
use metadata::{Command, NodeInfo};
use std::fs;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use tempfile::TempDir;
use types::{ClusterId, EngineInstance, NodeId};
use uuid::Uuid;

fn identity(node: u64) -> Identity {
    Identity { cluster: ClusterId(Uuid::from_u128(1)), node: NodeId(node) }
}

fn command(node: u64, run: u128) -> Command {
    Command::RegisterNode(NodeInfo {
        node: NodeId(node),
        name: format!("node{node}"),
        control_address: "127.0.0.1:7420".into(),
        data_address: "127.0.0.1:7421".into(),
        pools: Vec::new(),
        zone: None,
        process: EngineInstance(Uuid::from_u128(run)),
        build: metadata::Build::current(),
    })
}

/// Applies `count` commands, storing each.
fn fill(store: &mut Applied, state: &mut State, count: u64) {
    for step in 1..=count {
        let command = match step % 5 {
            4 => Command::RemoveNode { node: NodeId(step - 1) },
            _ => command(step, step.into()),
        };
        let applied = state.apply(state.applied + 1, 1, 0, &command);
        store.write(state, &applied.changed);
    }
}

/// Waits until the sled threads of the previous database, which can outlive it, have released its
/// lock. In production they end with the process.
fn wait_unlocked(dir: &Path) {
    if let Ok(file) = fs::File::open(database(dir).join("db")) {
        file.lock().unwrap();
    }
}

fn open(dir: &Path, node: u64) -> (Applied, Option<State>) {
    wait_unlocked(dir);
    Applied::open(dir, identity(node), Watchdog::default(), Arc::new(|_| {}))
}

/// The directory of the newest database.
fn database(dir: &Path) -> PathBuf {
    path(dir, newest(dir).ok().flatten().unwrap_or(1))
}

fn filled(dir: &Path) -> State {
    let mut state = State::default();
    let (mut store, found) = open(dir, 1);
    assert_eq!(found, None);
    fill(&mut store, &mut state, 60);
    store.flush();
    state
}

#[test]
fn state_survives_reopening() {
    let dir = TempDir::new().unwrap();
    let mut state = filled(dir.path());
    assert!(!state.removed_nodes.is_empty());
    let (mut store, found) = open(dir.path(), 1);
    assert_eq!(found.as_ref(), Some(&state));
    // Also after further changes, and after a replacement.
    fill(&mut store, &mut state, 20);
    drop(store);
    let (mut store, found) = open(dir.path(), 1);
    assert_eq!(found.as_ref(), Some(&state));
    let mut other = State::default();
    other.apply(9, 2, 0, &command(7, 7));
    store.replace(&other);
    drop(store);
    let (_, found) = open(dir.path(), 1);
    assert_eq!(found, Some(other));
}

#[test]
fn a_state_that_misses_a_record_or_has_a_wrong_one_is_set_aside() {
    type Spoil = fn(&sled::Db);
    let spoils: [Spoil; 4] = [
        |db| drop(db.remove(key(Changed::Node(NodeId(1)))).unwrap()),
        |db| drop(db.insert("n12345678", vec![1; 40]).unwrap()),
        |db| drop(db.remove(HEADER_KEY).unwrap()),
        |db| {
            let stolen = db.get(key(Changed::Node(NodeId(1)))).unwrap().unwrap();
            db.insert(key(Changed::Node(NodeId(2))), stolen).unwrap();
        },
    ];
    for spoil in spoils {
        let dir = TempDir::new().unwrap();
        filled(dir.path());
        wait_unlocked(dir.path());
        let db = open_sled(&database(dir.path())).unwrap();
        spoil(&db);
        db.flush().unwrap();
        drop(db);
        let (mut store, found) = open(dir.path(), 1);
        assert_eq!(found, None);
        assert!(dir.path().join(SET_ASIDE).exists());
        // The fresh one works.
        let mut state = State::default();
        fill(&mut store, &mut state, 10);
        drop(store);
        assert_eq!(open(dir.path(), 1).1, Some(state));
    }
}

#[test]
fn state_of_another_node_is_ignored() {
    let dir = TempDir::new().unwrap();
    filled(dir.path());
    assert_eq!(open(dir.path(), 2).1, None);
}

#[test]
fn flipped_bytes_never_yield_a_wrong_state() {
    let dir = TempDir::new().unwrap();
    let good = filled(dir.path());
    let path = database(dir.path());
    let db = path.join("db");
    let mut same = 0;
    let mut refused = 0;
    let length = fs::metadata(&db).unwrap().len();
    let saved = fs::read(&db).unwrap();
    // Skip the zeros with which sled pads its segments.
    let places: Vec<usize> = (0..saved.len()).filter(|at| saved[*at] != 0).collect();
    for at in places.iter().step_by(places.len() / 24 + 1) {
        let work = TempDir::new().unwrap();
        let copy = database(work.path());
        fs::create_dir_all(copy.join("blobs")).unwrap();
        for file in fs::read_dir(&path).unwrap() {
            let file = file.unwrap();
            if file.file_type().unwrap().is_file() {
                fs::copy(file.path(), copy.join(file.file_name())).unwrap();
            }
        }
        let file = fs::OpenOptions::new().write(true).open(copy.join("db")).unwrap();
        file.write_all_at(&[saved[*at] ^ 0x21], *at as u64).unwrap();
        match open(work.path(), 1).1 {
            Some(state) if state.applied == good.applied => {
                assert_eq!(state, good, "byte {at} of {length}");
                same += 1;
            }
            // A consistent older state is acceptable: the log continues from it.
            Some(state) => assert!(state.applied < good.applied),
            None => refused += 1,
        }
    }
    assert!(same + refused > 0);
}

#[test]
fn garbage_database_is_set_aside() {
    let dir = TempDir::new().unwrap();
    let garbage = database(dir.path());
    fs::create_dir_all(&garbage).unwrap();
    fs::write(garbage.join("conf"), b"not sled's").unwrap();
    fs::write(garbage.join("db"), [0xAB; 5000]).unwrap();
    let (mut store, found) = open(dir.path(), 1);
    assert_eq!(found, None);
    let mut state = State::default();
    fill(&mut store, &mut state, 3);
    drop(store);
    assert_eq!(open(dir.path(), 1).1, Some(state));
}

/// Makes sled hang at the `at`th call of `what`, until the returned sender is dropped.
fn hanging(what: Call, at: usize) -> (Gate, Sender<()>) {
    let (release, held) = channel::<()>();
    let held = Mutex::new(held);
    let left = AtomicUsize::new(at);
    let gate = move |call| {
        if call == what && left.fetch_sub(1, Ordering::Relaxed) == 1 {
            let _ = held.lock().unwrap().recv();
        }
    };
    (Arc::new(gate), release)
}

/// A watchdog that detects hangs quickly, but not so quickly that it abandons a healthy worker on a
/// busy machine.
fn quick_watchdog() -> Watchdog {
    let watchdog = Watchdog::default();
    let ms = Duration::from_millis;
    let timeouts = Timeouts { interval: ms(10), work: ms(3000), disk: ms(3000) };
    watchdog.start(timeouts, |_, _, _| {}).unwrap();
    watchdog
}

#[test]
fn hung_worker_is_replaced_by_one_with_the_whole_state() {
    for (what, at) in
        [(Call::Open, 1), (Call::Load, 1), (Call::Write, 1), (Call::Write, 2), (Call::Flush, 1)]
    {
        let dir = TempDir::new().unwrap();
        let mut state = filled(dir.path());
        let before = database(dir.path());
        wait_unlocked(dir.path());
        let (gate, release) = hanging(what, at);
        let (mut store, found) = Applied::open(dir.path(), identity(1), quick_watchdog(), gate);
        let hung_early = matches!(what, Call::Open | Call::Load);
        assert_eq!(found.is_none(), hung_early, "{what:?}");
        if hung_early {
            store.replace(&state);
        }
        // Writes never block, and one of them eventually notices the hang.
        while database(dir.path()) == before {
            fill(&mut store, &mut state, 1);
            store.flush();
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(store.stuck.len(), 1);
        fill(&mut store, &mut state, 7);
        drop(store);
        assert_eq!(open(dir.path(), 1).1, Some(state), "{what:?} {at}");
        drop(release);
    }
}

#[test]
fn hang_while_closing_does_not_block_shutdown() {
    let dir = TempDir::new().unwrap();
    let (gate, _release) = hanging(Call::Close, 1);
    let (store, _) = Applied::open(dir.path(), identity(1), Watchdog::default(), gate);
    let begun = Instant::now();
    drop(store);
    assert!(begun.elapsed() >= CLOSE_TIMEOUT);
}

#[test]
fn no_worker_is_started_while_too_many_hang() {
    let dir = TempDir::new().unwrap();
    let (release, held) = channel::<()>();
    let held = Mutex::new(Some(held));
    // The first worker hangs while it holds the lock, and the others block on that lock.
    let gate = move |call| {
        if call == Call::Write {
            let mut held = held.lock().unwrap();
            if let Some(held) = held.take() {
                let _ = held.recv();
            }
        }
    };
    let (mut store, _) = Applied::open(dir.path(), identity(1), quick_watchdog(), Arc::new(gate));
    let mut state = State::default();
    while store.stuck.len() < MAX_STUCK || store.worker.is_some() {
        fill(&mut store, &mut state, 1);
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(newest(dir.path()).unwrap(), Some(MAX_STUCK as u64));
    drop(release);
    while store.worker.is_none() {
        fill(&mut store, &mut state, 1);
        std::thread::sleep(Duration::from_millis(5));
    }
    fill(&mut store, &mut state, 1);
    drop(store);
    assert_eq!(open(dir.path(), 1).1, Some(state));
}

#[test]
fn cache_records_that_a_volume_is_encrypted_but_not_its_key() {
    let dir = TempDir::new().unwrap();
    let volume = types::VolumeId(Uuid::from_u128(5));
    let key = metadata::WrappedKey { generation: 1, bytes: vec![7; 97] };
    open(dir.path(), 1)
        .0
        .replace(&State { keys: [(volume, key)].into_iter().collect(), ..State::default() });
    let found = open(dir.path(), 1).1.unwrap();
    assert_eq!(found.keys, [(volume, metadata::WrappedKey::default())].into_iter().collect());
}
