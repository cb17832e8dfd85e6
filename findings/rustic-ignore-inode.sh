#!/usr/bin/env bash
# In rustic_core, `ignore_inode` has the opposite of its documented effect.
#
# Expected: a file with a new inode number is read again, unless `ignore_inode` is set.
#
# Observed: 0.13.0 compares inode numbers only if `ignore_inode` is set. Otherwise a replaced file of the same size and times counts as
# unmodified, and the new snapshot has its old content.
#
# Impact: a source that signals changes by inode number gets stale backups without an error. One with unstable inode numbers, for
# which the option exists, is read in full every time.
#
# Needs cargo. Exits 1 if the behaviour has changed.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
cargo add --quiet rustic_core@=0.13.0
cargo add --quiet rustic_backend@=0.7.0 --no-default-features
cat >src/main.rs <<'RUST'
use rustic_core::repofile::SnapshotFile;
use rustic_core::*;
use std::fs;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for ignore_inode in [false, true] {
        let backends = rustic_backend::BackendOptions::default().repository(format!("repository-{ignore_inode}")).to_backends()?;
        let repository = Repository::new(&Default::default(), &backends)?;
        let mut repository = repository.init(&Credentials::password("finding"), &Default::default(), &Default::default())?;
        let mut options = BackupOptions::default();
        (options.parent_opts.ignore_ctime, options.parent_opts.ignore_inode) = (true, ignore_inode);
        let mut unmodified = 0;
        for content in ["old", "new"] {
            fs::write("next", content)?;
            fs::File::open("next")?.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_700_000_000))?;
            fs::rename("next", "source/segment")?;
            let indexed = repository.to_indexed_ids()?;
            let snapshot = indexed.backup(&options, &PathList::from_string("source")?, SnapshotFile::default())?;
            unmodified = snapshot.summary.unwrap().files_unmodified;
            repository = indexed.drop_index();
        }
        println!("ignore_inode = {ignore_inode}: the replaced file was {}", if unmodified == 1 { "skipped" } else { "read" });
        assert_eq!(unmodified == 1, !ignore_inode);
    }
    Ok(())
}
RUST
mkdir source
echo "rustic_core 0.13.0"
XDG_CACHE_HOME=$work/cache cargo run --quiet || exit 1
