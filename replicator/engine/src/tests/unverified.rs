//! Which bytes of a member count as unverified.

use crate::core::Unverified;
use types::REGION;

#[test]
fn bytes_are_unverified_if_they_touch_a_listed_region() {
    let unverified = Unverified::Regions([3, 7].into());
    for (bytes, expected) in [
        (0..3 * REGION, false),
        (0..3 * REGION + 1, true),
        (4 * REGION - 1..4 * REGION, true),
        (4 * REGION..7 * REGION, false),
        (6 * REGION..9 * REGION, true),
        (8 * REGION..9 * REGION, false),
    ] {
        assert_eq!(unverified.overlaps(&bytes), expected, "{bytes:?}");
    }
}

#[test]
fn all_bytes_are_unverified_until_the_member_has_listed_its_regions() {
    assert!(Unverified::Unlisted.overlaps(&(0..1)));
    assert!(!Unverified::Unlisted.is_empty());
    assert!(Unverified::default().is_empty());
}
