//! Volumes of several folders, of which a backup handles only those that have changed.

use super::{Fixture, Letters};
use crate::backend::Backend;
use crate::layout::SEGMENTS;
use crate::{Created, Depth};
use rustic_core::repofile::{SnapshotFile, SnapshotSummary};
use types::REGION;

/// A volume whose folders begin with these letters, and are empty otherwise.
fn volume(folders: &[&str]) -> &'static str {
    let width = SEGMENTS as usize;
    String::from_iter(folders.iter().map(|letters| format!("{letters:.<width$}"))).leak()
}

impl Fixture {
    fn summary(&self, created: &Created) -> SnapshotSummary {
        let rustic = self.repository.rustic(&Backend::new(&self.repository.target, None)).unwrap();
        let snapshot: SnapshotFile = rustic.get_file(&created.backup.snapshot.into()).unwrap();
        snapshot.summary.unwrap()
    }

    /// The folders of segments that `rustic_core` has walked.
    fn walked(&self, created: &Created) -> u64 {
        let root_and_data = 2;
        self.summary(created).total_dirs_processed - root_and_data
    }
}

#[test]
fn only_folders_with_a_change_are_walked() {
    let history: [(&[&str], u64); 8] = [
        (&["ab", "cd", "ef"], 3),
        (&["ab", "cX", "ef"], 1),
        (&["Yb", "cX", "ef"], 1),
        (&["Yb", "cX", "e."], 1),
        (&["Yb", "..", "e."], 0),
        (&["Yb", ".g", "e.", "h"], 2),
        (&["..", ".g", "e.", "h"], 0),
        (&["i.", ".g", "e.", "hj"], 2),
    ];
    let fixture = Fixture::with(&[]);
    // Each week also compares a quarter of the unchanged segments.
    for (week, (folders, walked)) in (0..).zip(history) {
        let created = fixture.back_up(volume(folders), 7 * week).unwrap();
        assert_eq!(fixture.walked(&created), walked, "{folders:?}");
        let segments = folders.concat().replace('.', "").len() as u64;
        assert_eq!(created.backup.manifest.data_bytes, segments * REGION, "{folders:?}");
        assert_eq!(fixture.summary(&created).total_files_processed, segments + 1);
    }
    assert_eq!(fixture.contents(), history.map(|(folders, _)| volume(folders)));

    fixture.repository.delete(&fixture.repository.list().unwrap()[..7]).unwrap();
    fixture.repository.prune().unwrap();
    assert_eq!(fixture.contents(), [volume(history[7].0)]);
    assert_eq!(fixture.problems(Depth::Full), []);
}

#[test]
fn an_unchanged_folder_is_stored_again_if_the_target_has_lost_a_part_of_it() {
    let fixture = Fixture::with(&[volume(&["ab", "cd", "ef"])]);
    fixture.damage('b');
    fixture.problems(Depth::Repair);
    let next = volume(&["ab", "cd", "eX"]);
    let created = fixture.back_up(next, 0).unwrap();
    assert_eq!((created.read_bytes, fixture.walked(&created)), (2 * REGION, 2));
    assert_eq!(fixture.contents()[1], next);
}

#[test]
fn a_change_that_the_cluster_has_missed_is_found_in_an_unchanged_folder() {
    let fixture = Fixture::with(&[volume(&["ab", "cd", "ef"])]);
    let data = volume(&["ab", "cY", "eX"]);
    let source = Letters { data, map: volume(&["ab", "cd", "eX"]), day: 0 };
    let created = fixture.repository.back_up(&[&source], true, &|_, _| ()).unwrap().remove(0);
    assert_eq!((created.missed_segments, fixture.walked(&created)), (1, 2));
    assert_eq!(fixture.contents()[1], data);
}

#[test]
fn a_backup_has_nothing_of_a_larger_parent_beyond_its_own_end() {
    let fixture = Fixture::with(&["abc"]);
    fixture.back_up("ab", 0).unwrap();
    let listed = fixture.repository.list().unwrap();
    assert_eq!(listed[0].manifest.data_bytes, 2 * REGION);
}
