//! A target that is a directory.

use crate::Target;
use core::time::Duration;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::time::SystemTime;

#[test]
fn only_the_partial_files_of_writes_that_have_ended_are_deleted() {
    let root = std::env::temp_dir().join(format!("holdfast-target-{:x}", fastrand::u64(..)));
    let cases = [
        ("data/01/0123456789abcdef#1", 0, false),
        ("data/01/0123456789abcdef", 3600, true),
        ("data/notes-of-the-owner#1", 3600, true),
        ("holdfast/snapshots#1", 0, false),
        ("holdfast/probe/0123456789abcdef#1", 0, true),
        ("locks/0123456789abcdef#1", 0, true),
        ("locks/0123456789abcdef#2", 3600, false),
    ];
    for (name, age_seconds, _) in cases {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let modified = SystemTime::now() - Duration::from_secs(age_seconds);
        File::create(path).unwrap().set_modified(modified).unwrap();
    }

    let target = Target::new(root.to_str().unwrap(), &BTreeMap::new()).unwrap();
    target.delete_partial_files().unwrap();
    for (name, _, is_kept) in cases {
        assert_eq!(root.join(name).exists(), is_kept, "{name}");
    }
    fs::remove_dir_all(root).unwrap();
}
