//! What a backup records of its volume.

use crate::{Manifest, Parameters};
use client::api::{Snapshot, Volume};

#[test]
fn the_size_is_that_of_the_snapshot_and_the_settings_are_those_of_the_volume() {
    let expanded = Volume {
        claim: "shop/data".into(),
        size_bytes: 2 << 30,
        requested_bytes: 2_000_000_000,
        repl: 3,
        write_through: true,
        ..Volume::default()
    };
    let snapshot = Snapshot {
        size_bytes: 1 << 30,
        requested_bytes: 1_000_000_000,
        fs_type: "xfs".into(),
        created_unix_ms: 5,
        sequence: Some(7),
        ..Snapshot::default()
    };
    let expected = Manifest {
        claim: "shop/data".into(),
        size_bytes: 1 << 30,
        requested_bytes: 1_000_000_000,
        filesystem: "xfs".into(),
        unix_ms: 5,
        snapshot_sequence: 7,
        parameters: Parameters { repl: 3, write_through: true, ..Parameters::default() },
        ..Manifest::default()
    };
    assert_eq!(Manifest::of(expanded, snapshot, Vec::new()), expected);
}

#[test]
fn a_volume_is_recorded_as_encrypted_even_before_it_has_a_key() {
    for key in [vec![], vec![1, 2, 3]] {
        let volume = Volume { encrypted: true, ..Volume::default() };
        let manifest = Manifest::of(volume, Snapshot::default(), key.clone());
        assert_eq!(manifest.wrapped_key, Some(key));
    }
}
