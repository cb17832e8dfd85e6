//! Corrupt data is never served.

use crash::rot::{Moment, RotTally, run};

/// Faults per test.
const FAULTS: u64 = 4000;
/// Faults per pool.
const EACH: u64 = 200;

fn inject(moment: Moment) -> RotTally {
    let mut total = RotTally::default();
    for seed in 1..=FAULTS / EACH {
        total.add(run(seed, moment, EACH));
    }
    println!("{moment:?}: {total:?}");
    assert!(total.served.is_empty(), "{}", total.served.join("\n"));
    assert_eq!(total.faults, FAULTS);
    total
}

#[test]
fn damage_of_an_open_pool_is_never_served() {
    let total = inject(Moment::Open);
    assert!(total.detected > FAULTS / 4, "{total:?}");
    assert_eq!(total.unprotected, 0);
}

#[test]
fn damage_of_a_pool_with_closed_eras_is_never_served() {
    let total = inject(Moment::ErasClosed);
    assert!(total.detected > FAULTS / 8 && total.refused > 0, "{total:?}");
    assert_eq!(total.unprotected, 0);
}

#[test]
fn damage_of_a_pool_with_open_eras_shows_only_where_a_resync_compares() {
    let total = inject(Moment::ErasOpen);
    assert!(total.detected > 0 && total.refused > 0, "{total:?}");
    assert!(total.unprotected > 0, "the documented limitation no longer exists: {total:?}");
}
