use super::*;

fn id(n: u8) -> SnapshotId {
    SnapshotId::from_bytes([n; 16])
}

/// Follows the diagram in the module documentation.
#[test]
fn each_snapshot_keeps_the_mapping_of_its_version() {
    let (mut versions, mut freed) = (Versions::new(3), Vec::new());
    assert!(versions.map(LogicalExtent(0), PhysicalExtent(7), versions.now));
    assert!(versions.map(LogicalExtent(1), PhysicalExtent(3), versions.now));
    assert!(!versions.is_shared(LogicalExtent(0)));
    assert!(versions.snapshot(id(1), 3));
    assert!(!versions.snapshot(id(1), 3), "a snapshot id cannot be reused");
    assert!(versions.map(LogicalExtent(2), PhysicalExtent(4), versions.now));
    assert!(!versions.is_shared(LogicalExtent(2)) && versions.is_shared(LogicalExtent(1)));
    assert!(versions.snapshot(id(2), 3));
    assert!(versions.replace(LogicalExtent(1), PhysicalExtent(9), &mut freed));
    assert_eq!(freed, []);
    let sees = |versions: &Versions, version| -> Vec<Option<u32>> {
        (0..3)
            .map(|v| versions.physical_in(Version(version), LogicalExtent(v)).map(|s| s.0.0))
            .collect()
    };
    assert_eq!(sees(&versions, 1), [Some(7), Some(3), None]);
    assert_eq!(sees(&versions, 2), [Some(7), Some(3), Some(4)]);
    assert_eq!(versions.physical(LogicalExtent(1)), Some(PhysicalExtent(9)));
    assert!(!versions.is_shared(LogicalExtent(1)));

    // An extent is freed when its last user goes away, whatever the order.
    assert!(versions.unmap(0, 1, &mut freed));
    assert_eq!(freed, [], "both snapshots still have it");
    assert!(versions.drop_snapshot(id(1), &mut freed));
    assert_eq!(freed, []);
    assert_eq!(sees(&versions, 2), [Some(7), Some(3), Some(4)]);
    assert!(versions.drop_snapshot(id(2), &mut freed));
    freed.sort_unstable();
    assert_eq!(freed, [PhysicalExtent(3), PhysicalExtent(7)]);
    assert!(!versions.is_shared(LogicalExtent(2)), "no snapshot shares the extent any more");
    assert!(!versions.drop_snapshot(id(2), &mut freed));
}

/// A corrupt checkpoint could name such an extent, and the map would allocate memory for all
/// extents below it.
#[test]
fn redirect_extent_beyond_the_end_is_refused() {
    let mut versions = Versions::new(2);
    let added = [1, 2]
        .map(|at| versions.add_redirect(LogicalExtent(at), Version(1), Bitmap::default(), false));
    assert_eq!(added, [true, false]);
}

#[test]
fn clearing_frees_every_extent_once() {
    let (mut versions, mut freed) = (Versions::new(2), Vec::new());
    versions.map(LogicalExtent(0), PhysicalExtent(1), versions.now);
    versions.snapshot(id(1), 2);
    versions.replace(LogicalExtent(0), PhysicalExtent(2), &mut freed);
    versions.snapshot(id(2), 2);
    versions.clear(&mut freed);
    freed.sort_unstable();
    assert_eq!((freed, versions.allocated), (vec![PhysicalExtent(1), PhysicalExtent(2)], 0));
}
