//! The Raft logs of each release lead to the same state in this build, after every entry (R33).

use metadata::{
    AppliedStore, Changed, Driver, DriverConfig, HardState, LogBatch, LogContents, LogEntry,
    LogSnapshot, LogStore, State, StoreError,
};
use std::collections::BTreeSet;
use std::fs;
use types::{EngineInstance, NodeId};

/// Logs, each with the digest after every entry.
type Kept = Vec<(LogSnapshot, Vec<LogEntry>, Vec<u64>)>;

struct Discard;

impl LogStore for Discard {
    fn persist(&mut self, _: &LogBatch) -> Result<(), StoreError> {
        Ok(())
    }

    fn rewrite(&mut self, _: &LogContents) -> Result<(), StoreError> {
        Ok(())
    }
}

struct Digests(Vec<u64>);

impl AppliedStore for Digests {
    fn write(&mut self, state: &State, _: &BTreeSet<Changed>) {
        self.0.push(state.digest());
    }

    fn replace(&mut self, _: &State) {}

    fn flush(&mut self) {}
}

/// Stops at the first entry that this build cannot apply.
fn replay(snapshot: &LogSnapshot, entries: &[LogEntry]) -> Vec<u64> {
    let last = entries.last().unwrap();
    let hard_state = HardState { term: last.term, commit: last.index, ..HardState::default() };
    let log = LogContents { hard_state, snapshot: snapshot.clone(), entries: entries.to_vec() };
    let config = DriverConfig {
        contain_bugs: false,
        ..DriverConfig::new(NodeId(1), EngineInstance::default())
    };
    let mut driver = Driver::open(config, log, None, Discard, Digests(Vec::new())).unwrap();
    if let Err(error) = driver.flush(&mut Vec::new()) {
        println!("{error:?}");
    }
    driver.into_stores().1.0
}

fn record() -> Kept {
    let with_digests = |LogContents { snapshot, entries, .. }| {
        let digests = replay(&snapshot, &entries);
        assert_eq!(digests.len(), entries.len());
        (snapshot, entries, digests)
    };
    (0..).map(sim::run::raft_log).map(with_digests).take(16).collect()
}

#[test]
fn kept_logs_replay_to_the_same_digests() {
    // Set by scripts/keep-formats.
    if let Some(file) = std::env::var_os("HOLDFAST_RECORD") {
        fs::write(file, metadata::encode(&record()).unwrap()).unwrap();
    }
    for release in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../releases")).unwrap() {
        let file = release.unwrap().path().join("raft-logs");
        for (snapshot, entries, digests) in
            metadata::decode::<Kept>(&fs::read(&file).unwrap()).unwrap()
        {
            let mut replayed = replay(&snapshot, &entries).into_iter();
            for (entry, digest) in entries.iter().zip(digests) {
                assert_eq!(
                    replayed.next(),
                    Some(digest),
                    "{file:?}: a rule or format has changed (docs/internals/formats.md): {entry:?}"
                );
            }
        }
    }
}
