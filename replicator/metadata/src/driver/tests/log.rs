//! The in-memory log: the contract of raft-rs' `Storage`, the checks of a stored log, and compaction.

use super::Cluster;
use crate::driver::memory::{Broken, MemoryLog};
use crate::driver::message::{decode_entry, encode_entry};
use crate::{Command, LogContents, LogEntry, LogSnapshot, Membership};
use raft::prelude::Entry;
use raft::{Error, GetEntriesContext, Storage, StorageError};
use types::NodeId;

fn entry(index: u64, term: u64) -> Entry {
    Entry { index, term, data: vec![7; 10], ..Entry::default() }
}

fn entry_bytes() -> usize {
    encode_entry(&entry(1, 1)).bytes.len()
}

fn snapshot_at(index: u64) -> LogSnapshot {
    let membership = Membership { voters: [NodeId(1)].into(), ..Membership::default() };
    LogSnapshot { index, term: 2, membership, state: vec![7; 5] }
}

/// Loads a snapshot at index 3, and entries that are given by index and term.
fn load(entries: &[(u64, u64)]) -> Result<MemoryLog, Broken> {
    let entries = entries.iter().map(|&(index, term)| encode_entry(&entry(index, term))).collect();
    let contents = LogContents { snapshot: snapshot_at(3), entries, ..LogContents::default() };
    MemoryLog::new(contents, Membership::default())
}

fn entries_4_to_8() -> MemoryLog {
    load(&[(4, 2), (5, 2), (6, 2), (7, 2), (8, 3)]).unwrap()
}

fn read(log: &MemoryLog, low: u64, high: u64, limit: Option<u64>) -> raft::Result<Vec<u64>> {
    let entries = log.entries(low, high, limit, GetEntriesContext::empty(false))?;
    Ok(entries.iter().map(|entry| entry.index).collect())
}

#[test]
fn stored_log_must_be_contiguous_and_reach_its_snapshot() {
    assert!(load(&[(2, 1), (3, 2)]).is_ok());
    assert!(load(&[(1, 1), (2, 1)]).is_err(), "it ends before the snapshot");
    assert!(load(&[(5, 2)]).is_err(), "an entry is missing");
    assert!(load(&[(4, 3), (5, 2)]).is_err(), "the term falls");
}

#[test]
fn stored_entry_must_have_the_index_and_the_term_of_its_record() {
    let stored = encode_entry(&entry(4, 2));
    assert_eq!(decode_entry(&LogEntry { index: 5, ..stored.clone() }), None);
    assert_eq!(decode_entry(&LogEntry { term: 3, ..stored }), None);
}

#[test]
fn reads_tell_compacted_entries_from_future_ones() {
    let log = entries_4_to_8();
    assert_eq!(read(&log, 4, 9, None), Ok(vec![4, 5, 6, 7, 8]));
    assert_eq!(read(&log, 5, 7, None), Ok(vec![5, 6]));
    assert_eq!(read(&log, 3, 9, None), Err(Error::Store(StorageError::Compacted)));
    assert_eq!(read(&log, 4, 10, None), Err(Error::Store(StorageError::Unavailable)));
    assert_eq!(log.term(2), Err(Error::Store(StorageError::Compacted)));
    assert_eq!(log.term(3), Ok(2));
    assert_eq!(log.term(9), Err(Error::Store(StorageError::Unavailable)));
}

#[test]
fn read_keeps_to_its_size_limit_but_returns_at_least_one_entry() {
    let log = entries_4_to_8();
    assert_eq!(read(&log, 4, 9, Some(2 * entry_bytes() as u64)), Ok(vec![4, 5]));
    assert_eq!(read(&log, 4, 9, Some(0)), Ok(vec![4]));
}

#[test]
fn append_replaces_a_conflicting_tail() {
    let mut log = entries_4_to_8();
    assert_eq!(log.bytes(), 5 * entry_bytes());
    log.append(vec![entry(6, 4)]);
    assert_eq!(log.last(), (6, 4));
    assert_eq!(log.bytes(), 3 * entry_bytes());
}

#[test]
fn entries_that_a_compaction_keeps_survive_a_restart() {
    for (keep, first, stored) in [(0, 8, 1), (2, 6, 4), (100, 4, 6)] {
        let mut log = entries_4_to_8();
        log.compact(snapshot_at(7), keep);
        assert_eq!(log.contents().entries.len(), stored, "keeping {keep}");
        let reloaded = MemoryLog::new(log.contents(), Membership::default()).unwrap();
        for log in [log, reloaded] {
            assert_eq!(log.first_index(), Ok(first));
            assert_eq!(log.term(first - 1), Ok(2));
            assert_eq!(log.bytes(), entry_bytes());
            assert_eq!(log.snapshot_index(), 7);
            assert_eq!(log.snapshot_bytes(), 5);
        }
    }
}

#[test]
fn new_snapshot_is_requested_if_the_present_one_is_too_old_for_a_follower() {
    let log = entries_4_to_8();
    for (index, to, too_old) in [(0, 1, false), (3, 1, false), (4, 1, true), (0, 2, true)] {
        assert_eq!(log.snapshot(index, to).is_err(), too_old, "index {index} for node {to}");
        assert_eq!(log.take_snapshot_request(), too_old);
        assert!(!log.take_snapshot_request());
    }
}

#[test]
fn log_is_compacted_after_enough_entries_or_enough_bytes() {
    // The cluster allows 50 entries or 1 MiB. The election adds the first entry.
    for (bytes, commands) in [(1, 49), (400_000, 3)] {
        let mut cluster = Cluster::new(1, 0);
        cluster.elect();
        for _ in 0..commands {
            assert_eq!(*cluster.members[&1].log.rewrites.borrow(), 0);
            cluster.must(1, Command::RecordAction { volume: None, message: "x".repeat(bytes) });
        }
        assert_eq!(*cluster.members[&1].log.rewrites.borrow(), 1);
    }
}

#[test]
fn entry_carries_the_time_of_the_leader_to_all_members() {
    let mut cluster = Cluster::new(3, 0);
    let leader = cluster.elect();
    cluster.members.get_mut(&leader).unwrap().driver.as_mut().unwrap().set_time(5000);
    cluster.must(leader, Command::RecordAction { volume: None, message: "test".into() });
    cluster.tick(3);
    for node in 1..=3 {
        assert_eq!(cluster.state(node).events[&1].unix_ms, 5000);
    }
}
