#![allow(clippy::unwrap_used)]

use super::frame::{Damage, HEADER, encode, scan};
use super::*;
use crate::meta::scrub::SharedWal;
use metadata::{ClusterVersion, Membership};
use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt};
use tempfile::TempDir;
use uuid::Uuid;

fn identity() -> Identity {
    Identity { cluster: ClusterId(Uuid::from_u128(1)), node: NodeId(1) }
}

fn entry(index: u64, term: u64, bytes: usize) -> LogEntry {
    // No zero bytes, as in real commands for long stretches.
    LogEntry { index, term, bytes: (0..bytes).map(|at| (at % 250 + 1) as u8).collect() }
}

fn batch(first: u64, count: u64, term: u64) -> LogBatch {
    LogBatch {
        hard_state: Some(HardState { term, vote: 1, commit: first - 1, suspended: None }),
        entries: (first..first + count).map(|index| entry(index, term, 90)).collect(),
    }
}

/// The states of these tests are arbitrary bytes.
const ANY_VERSION: Versions =
    Versions { oldest: ClusterVersion(0), newest: ClusterVersion(u32::MAX) };

fn bootstrap() -> LogContents {
    let membership = Membership { voters: [NodeId(1)].into(), ..Membership::default() };
    LogContents {
        hard_state: HardState { term: 1, vote: 0, commit: 1, suspended: None },
        snapshot: LogSnapshot { index: 1, term: 1, membership, state: vec![9; 50] },
        entries: Vec::new(),
    }
}

fn open(dir: &Path) -> Result<(Wal, LogContents), MetaError> {
    Wal::open(dir, identity(), ANY_VERSION, || Ok(bootstrap()))
}

fn indices(contents: &LogContents) -> Vec<(u64, u64)> {
    contents.entries.iter().map(|entry| (entry.index, entry.term)).collect()
}

#[test]
fn persisted_batches_survive_reopening() {
    let dir = TempDir::new().unwrap();
    let (mut wal, found) = open(dir.path()).unwrap();
    assert_eq!(found, bootstrap());
    wal.persist(&batch(2, 3, 1)).unwrap();
    wal.persist(&batch(5, 2, 1)).unwrap();
    // A new leader's entries replace those from 4 on.
    wal.persist(&batch(4, 1, 2)).unwrap();
    wal.persist(&LogBatch::default()).unwrap();
    drop(wal);
    let (mut wal, found) = open(dir.path()).unwrap();
    assert_eq!(indices(&found), [(2, 1), (3, 1), (4, 2)]);
    assert_eq!(found.hard_state, HardState { term: 2, vote: 1, commit: 3, suspended: None });
    assert_eq!(found.snapshot, bootstrap().snapshot);

    let kept = LogContents { entries: found.entries[2..].to_vec(), ..found };
    wal.rewrite(&kept).unwrap();
    wal.persist(&batch(5, 1, 2)).unwrap();
    drop(wal);
    let (_, found) = open(dir.path()).unwrap();
    assert_eq!(indices(&found), [(4, 2), (5, 2)]);
}

#[test]
fn a_tail_cut_at_any_byte_loses_only_the_last_batch() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join(LOG);
    let (mut wal, _) = open(dir.path()).unwrap();
    wal.persist(&batch(2, 2, 1)).unwrap();
    let kept = fs::metadata(&path).unwrap().len();
    wal.persist(&batch(4, 2, 1)).unwrap();
    drop(wal);
    let whole = fs::read(&path).unwrap();
    for cut in usize::try_from(kept).unwrap()..whole.len() {
        for name in [LOG, MIRROR] {
            fs::write(dir.path().join(name), &whole[..cut]).unwrap();
        }
        let (mut wal, found) = open(dir.path()).unwrap();
        assert_eq!(indices(&found), [(2, 1), (3, 1)], "cut at {cut}");
        let now = fs::read(&path).unwrap();
        assert_eq!(scan(&now).unwrap().good, now.len(), "the torn end is gone");
        wal.persist(&batch(4, 1, 7)).unwrap();
        drop(wal);
        let (_, found) = open(dir.path()).unwrap();
        assert_eq!(indices(&found), [(2, 1), (3, 1), (4, 7)], "cut at {cut}, then written on");
    }
}

/// R13: after a failed sync the page cache may have data that the disk lacks, and a second sync
/// does not reveal that.
#[test]
fn log_is_rewritten_on_open() {
    let dir = TempDir::new().unwrap();
    let (mut wal, _) = open(dir.path()).unwrap();
    wal.persist(&batch(2, 3, 1)).unwrap();
    let written = fs::metadata(dir.path().join(LOG)).unwrap().ino();
    drop(wal);
    let (_, found) = open(dir.path()).unwrap();
    assert_eq!(indices(&found), [(2, 1), (3, 1), (4, 1)]);
    assert_ne!(
        fs::metadata(dir.path().join(LOG)).unwrap().ino(),
        written,
        "the file was not replaced"
    );
}

/// A file with a start frame and two more, and the offset of the last.
fn file(first: usize, last: usize) -> (Vec<u8>, usize) {
    let payload = |bytes: usize| entry(1, 1, bytes).bytes;
    let mut bytes = encode(Kind::Start, 0, &payload(first)).unwrap();
    bytes.extend(encode(Kind::Batch, 1, &payload(40)).unwrap());
    let begin = bytes.len();
    bytes.extend(encode(Kind::Batch, 2, &payload(last)).unwrap());
    (bytes, begin)
}

#[test]
fn any_flipped_bit_is_refused() {
    // Two alignments of the last frame within its sectors, and one right at a boundary.
    for first in [10, 130, 512 - 3 * HEADER - 40 - 8] {
        let (good, _) = file(first, 700);
        assert_eq!(scan(&good).unwrap().frames.len(), 3);
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[at] ^= 1 << bit;
                assert!(scan(&bad).is_err(), "byte {at} of {}, bit {bit}", good.len());
            }
        }
    }
}

#[test]
fn a_last_frame_with_a_sector_missing_is_torn() {
    for first in (0..600).step_by(23) {
        let (good, begin) = file(first, 1500);
        let mut sector = begin;
        while sector < good.len() {
            let end = ((sector / 512 + 1) * 512).min(good.len());
            let mut torn = good.clone();
            torn[sector..end].fill(0);
            let found = scan(&torn).unwrap_or_else(|d| panic!("{first}, {sector}: {d:?}"));
            assert_eq!((found.frames.len(), found.good), (2, begin));
            sector = end;
        }
        // The size was extended, the data never came.
        let mut torn = good.clone();
        torn[begin..].fill(0);
        assert_eq!(scan(&torn).unwrap().good, begin);
    }
}

#[test]
fn a_missing_sector_before_the_last_frame_is_damage() {
    let (good, begin) = file(2000, 100);
    for sector in (0..begin - 512).step_by(512) {
        let mut bad = good.clone();
        bad[sector..sector + 512].fill(0);
        assert!(matches!(scan(&bad), Err(Damage { offset: 0, .. })), "sector {sector}");
    }
    let mut bad = good.clone();
    bad[begin - 60..begin - 20].fill(0);
    let damage = scan(&bad).unwrap_err();
    assert_eq!(damage.detail, "a damaged frame is followed by later ones");
}

#[test]
fn foreign_bytes_are_damage() {
    let (good, begin) = file(10, 100);
    let mut longer = good.clone();
    longer.extend_from_slice(&[7; 200]);
    assert!(scan(&longer).is_err());
    // A valid frame at the wrong position.
    let mut repeated = good.clone();
    repeated.extend_from_slice(&good[begin..]);
    assert_eq!(scan(&repeated).unwrap_err().detail, "a frame is out of sequence");
    assert_eq!(scan(&[]).unwrap().frames.len(), 0);
}

#[test]
fn damage_in_both_files_is_a_clear_error() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join(LOG);
    let (mut wal, _) = open(dir.path()).unwrap();
    for first in 2..6 {
        wal.persist(&batch(first, 1, 1)).unwrap();
    }
    drop(wal);
    let good = fs::read(&path).unwrap();
    make_unreadable(&dir.path().join(MIRROR));
    for at in (0..good.len()).step_by(37) {
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        file.write_all_at(&[good[at] ^ 0x10], at as u64).unwrap();
        let error = open(dir.path()).unwrap_err();
        assert!(matches!(error, MetaError::Corrupt { .. }), "byte {at}: {error}");
        file.write_all_at(&[good[at]], at as u64).unwrap();
    }
    fs::write(&path, b"").unwrap();
    assert!(matches!(open(dir.path()), Err(MetaError::Corrupt { .. })));
    fs::write(&path, &good).unwrap();
    assert_eq!(open(dir.path()).unwrap().1.entries.len(), 4);
}

#[test]
fn directory_belongs_to_one_node_of_one_cluster() {
    let dir = TempDir::new().unwrap();
    drop(open(dir.path()).unwrap());
    for (cluster, node) in [(1, 2), (2, 1)] {
        let other = Identity { cluster: ClusterId(Uuid::from_u128(cluster)), node: NodeId(node) };
        let refused = Wal::open(dir.path(), other, ANY_VERSION, || Ok(bootstrap()));
        assert!(matches!(refused, Err(MetaError::Foreign { .. })), "{refused:?}");
        // Also when only the log is left.
        fs::rename(dir.path().join(IDENTITY), dir.path().join("away")).unwrap();
        let refused = Wal::open(dir.path(), other, ANY_VERSION, || Ok(bootstrap()));
        assert!(matches!(refused, Err(MetaError::Foreign { .. })), "{refused:?}");
        fs::rename(dir.path().join("away"), dir.path().join(IDENTITY)).unwrap();
    }
    fs::write(dir.path().join(IDENTITY), b"node 1").unwrap();
    let other = Identity { node: NodeId(2), ..identity() };
    let refused = Wal::open(dir.path(), other, ANY_VERSION, || Ok(bootstrap()));
    assert!(matches!(refused, Err(MetaError::Foreign { .. })), "{refused:?}");
    // Killed between the log and the identity: it is written again.
    fs::remove_file(dir.path().join(IDENTITY)).unwrap();
    drop(open(dir.path()).unwrap());
    assert!(dir.path().join(IDENTITY).exists());
}

#[test]
fn lost_log_is_not_bootstrapped_again() {
    let dir = TempDir::new().unwrap();
    drop(open(dir.path()).unwrap());
    fs::remove_file(dir.path().join(LOG)).unwrap();
    fs::remove_file(dir.path().join(MIRROR)).unwrap();
    assert!(matches!(open(dir.path()), Err(MetaError::LogLost { .. })));
    fs::remove_file(dir.path().join(IDENTITY)).unwrap();
    fs::create_dir(dir.path().join(APPLIED)).unwrap();
    assert!(matches!(open(dir.path()), Err(MetaError::LogLost { .. })));
    fs::remove_dir(dir.path().join(APPLIED)).unwrap();
    open(dir.path()).unwrap();
}

#[test]
fn a_rewrite_that_was_killed_changed_nothing() {
    let dir = TempDir::new().unwrap();
    let (mut wal, _) = open(dir.path()).unwrap();
    wal.persist(&batch(2, 3, 1)).unwrap();
    drop(wal);
    fs::write(dir.path().join("raft.wal.tmp"), b"half a fil").unwrap();
    let (mut wal, found) = open(dir.path()).unwrap();
    assert_eq!(indices(&found), [(2, 1), (3, 1), (4, 1)]);
    wal.rewrite(&found).unwrap();
    drop(wal);
    assert_eq!(open(dir.path()).unwrap().1, found);
}

#[test]
fn one_owner_at_a_time() {
    let dir = TempDir::new().unwrap();
    let owner = open(dir.path()).unwrap();
    assert!(matches!(open(dir.path()), Err(MetaError::InUse { .. })));
    drop(owner);
    open(dir.path()).unwrap();
}

#[test]
fn after_a_failed_write_nothing_more_is_written() {
    let dir = TempDir::new().unwrap();
    let (mut wal, _) = open(dir.path()).unwrap();
    let good = wal.copies.files[0].file.try_clone().unwrap();
    wal.copies.files[0].file = OpenOptions::new().write(true).open("/dev/full").unwrap();
    let error = wal.persist(&batch(2, 1, 1)).unwrap_err();
    let WalError::Io { source, .. } = error.downcast_ref().unwrap() else { panic!("{error}") };
    assert_eq!(source.kind(), io::ErrorKind::StorageFull, "errno is kept");
    let code = types::ErrorCode::find(&error.to_string());
    assert_eq!(code, Some(types::ErrorCode::RaftLogOutOfSpace), "{error}");
    wal.copies.files[0].file = good;
    let again = wal.persist(&batch(2, 1, 1)).unwrap_err();
    assert!(matches!(again.downcast_ref(), Some(WalError::Failed)));
    assert!(wal.rewrite(&bootstrap()).is_err());
    drop(wal);
    assert_eq!(open(dir.path()).unwrap().1, bootstrap());
}

/// Reading this file at offset 0 fails with EIO.
const UNREADABLE: &str = "/proc/self/mem";

fn make_unreadable(path: &Path) {
    fs::remove_file(path).unwrap();
    std::os::unix::fs::symlink(UNREADABLE, path).unwrap();
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Unreadable,
    Missing,
    /// At this percentage of the file's length.
    FlippedBit(usize),
    /// It looks like a torn write.
    LastSectorZeroed,
}

const FAULTS: [Fault; 8] = [
    Fault::Unreadable,
    Fault::Missing,
    Fault::FlippedBit(0),
    Fault::FlippedBit(5),
    Fault::FlippedBit(50),
    Fault::FlippedBit(95),
    Fault::FlippedBit(100),
    Fault::LastSectorZeroed,
];

fn inject(fault: Fault, path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let last = bytes.len() - 1;
    match fault {
        Fault::Unreadable => return make_unreadable(path),
        Fault::Missing => return fs::remove_file(path).unwrap(),
        Fault::FlippedBit(percent) => bytes[last * percent / 100] ^= 4,
        Fault::LastSectorZeroed => bytes[last / 512 * 512..].fill(0),
    }
    OpenOptions::new().write(true).open(path).unwrap().write_all_at(&bytes, 0).unwrap();
}

/// A log whose entries end at index 21.
fn filled(dir: &Path) -> Wal {
    let (mut wal, _) = open(dir).unwrap();
    for first in [2, 12] {
        wal.persist(&batch(first, 10, 1)).unwrap();
    }
    wal
}

#[test]
fn any_one_damaged_file_costs_nothing_at_a_start() {
    for name in [LOG, MIRROR, IDENTITY] {
        for fault in FAULTS {
            let dir = TempDir::new().unwrap();
            drop(filled(dir.path()));
            inject(fault, &dir.path().join(name));
            let (wal, found) = open(dir.path()).unwrap();
            assert_eq!(
                (found.entries.len(), found.hard_state.commit),
                (20, 11),
                "{name} {fault:?}"
            );
            for file in wal.expected_files() {
                assert_eq!(fs::read(&file.path).unwrap(), file.bytes, "{name} {fault:?}");
            }
        }
    }
}

#[test]
fn crash_during_the_repair_of_a_last_frame_loses_nothing() {
    for name in [LOG, MIRROR] {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join(name);
        drop(filled(dir.path()));
        inject(Fault::LastSectorZeroed, &path);
        let damaged = fs::read(&path).unwrap();
        drop(open(dir.path()).unwrap());
        // Only the other file's rename has reached the disk.
        fs::write(&path, damaged).unwrap();
        assert_eq!(open(dir.path()).unwrap().1.entries.len(), 20, "{name}");
    }
}

#[test]
fn scrub_repairs_each_file_before_the_next_one_rots() {
    for fault in FAULTS {
        let dir = TempDir::new().unwrap();
        let wal = SharedWal::new(filled(dir.path()));
        for (name, index) in [LOG, MIRROR, IDENTITY].into_iter().zip(22..) {
            assert!(wal.scrub().run().unwrap().is_empty());
            inject(fault, &dir.path().join(name));
            assert_eq!(wal.scrub().run().unwrap(), [dir.path().join(name)], "{fault:?}");
            wal.lock().persist(&batch(index, 1, 1)).unwrap();
        }
        drop(wal);
        inject(fault, &dir.path().join(MIRROR));
        assert_eq!(open(dir.path()).unwrap().1.entries.len(), 23, "{fault:?}");
    }
}

#[test]
fn append_that_meets_a_bad_sector_moves_the_log() {
    for copy in 0..2 {
        let dir = TempDir::new().unwrap();
        let mut wal = filled(dir.path());
        // Writes to such low addresses fail with EIO, too.
        wal.copies.files[copy].file = OpenOptions::new().write(true).open(UNREADABLE).unwrap();
        wal.persist(&batch(22, 1, 1)).unwrap();
        wal.persist(&batch(23, 1, 1)).unwrap();
        assert_eq!(wal.take_repaired().len(), 1);
        drop(wal);
        assert_eq!(
            fs::read(dir.path().join(LOG)).unwrap(),
            fs::read(dir.path().join(MIRROR)).unwrap()
        );
        assert_eq!(open(dir.path()).unwrap().1.entries.len(), 22);
    }
}

#[test]
fn rollback_leaves_no_outdated_mirror() {
    let dir = TempDir::new().unwrap();
    drop(filled(dir.path()));
    // What 0.4.0 does when it starts, and when it then commits an entry.
    let path = dir.path().join("raft.wal");
    let mut bytes = fs::read(&path).unwrap();
    bytes.extend(encoded(Kind::Batch, 3, &batch(22, 1, 1)).unwrap());
    fs::write(dir.path().join("raft.wal.new"), &bytes).unwrap();
    fs::rename(dir.path().join("raft.wal.new"), &path).unwrap();

    inject(Fault::Unreadable, &path);
    assert!(matches!(open(dir.path()), Err(MetaError::Corrupt { .. })));
    fs::remove_file(&path).unwrap();
    fs::write(&path, bytes).unwrap();
    assert_eq!(open(dir.path()).unwrap().1.entries.len(), 21);
}

#[test]
fn log_of_an_older_release_is_refused_untouched() {
    let dir = TempDir::new().unwrap();
    let mut old = bootstrap();
    let state = metadata::State { version: ClusterVersion(2), ..Default::default() };
    old.snapshot.state = metadata::encode(&state).unwrap();
    Wal::write_log(&RealDirectory::lock(dir.path()).unwrap(), identity(), &old).unwrap();
    let before = std::fs::metadata(dir.path().join(LOG)).unwrap();

    let refused = Wal::open(dir.path(), identity(), Versions::SUPPORTED, || Ok(bootstrap()));
    assert!(matches!(refused, Err(MetaError::Driver { .. })));
    let after = std::fs::metadata(dir.path().join(LOG)).unwrap();
    assert_eq!(before.ino(), after.ino());
    assert!(!dir.path().join(IDENTITY).exists());
}
