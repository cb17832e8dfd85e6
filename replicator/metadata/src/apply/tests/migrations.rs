//! The record of a live migration (R36).

use super::{Scenario, check};

/// Runs `steps` on a volume that is migrating from node 1 to node 2.
fn after(steps: &str) -> Scenario {
    let mut scenario = Scenario::new();
    for step in ["begin 1", "activate ab", "allow", "migrate 2"] {
        scenario.must(step);
    }
    for step in steps.split_terminator("; ") {
        scenario.must(step);
    }
    scenario
}

#[test]
fn record_names_the_node_without_the_engine() {
    for (steps, standby) in [
        ("migrate 2", Some(2)),
        ("begin 1 i9; activate ab", Some(2)),
        ("detach clean; begin 3 internal; activate ab; detach clean", Some(2)),
        ("detach clean; begin 2", Some(2)),
        ("detach clean; begin 2; activate ab", Some(1)),
        ("detach clean; begin 2; activate ab; end-migration 1 2; migrate 3", Some(3)),
        ("detach clean; begin 2 i9", None),
        ("end-migration 2 2", None),
        ("end-migration 3 2", Some(2)),
        ("end-migration 2 3", Some(2)),
        ("down 2; migrate 3", Some(3)),
        ("down 2; abort-migration 2; abort-migration 2", None),
        ("down 2; detach clean; begin 3", None),
        ("down 1; fence; sealed b; begin 3", None),
        ("down 1; fence; sealed b; begin 2; activate b", None),
    ] {
        let migration = after(steps).volume().migration;
        assert_eq!(migration.map(|migration| migration.standby().0), standby, "{steps}");
    }
}

#[test]
fn no_third_party_interferes() {
    for (steps, last, refusal) in [
        ("", "migrate 3", "Migrating"),
        ("", "begin 2", "AttachedTo"),
        ("", "abort-migration 2", "NotDown"),
        ("detach clean", "begin 1", "Migrating"),
        ("detach clean", "begin 3", "Migrating"),
        ("detach clean", "delete", "Migrating"),
        ("detach clean; begin 2; activate ab", "migrate 3", "Migrating"),
        ("detach clean; begin 2; down 2", "abort-migration 2", "AttachedTo"),
        ("end-migration 2 2; detach clean; begin 1; activate ab", "migrate 2", "AttachedTo"),
    ] {
        let outcome = format!("{:?}", after(steps).step(last));
        assert!(outcome.starts_with(&format!("Err({refusal}")), "{steps}; {last}: {outcome}");
    }
}

#[test]
fn only_a_sole_user_allows_a_migration_to_another_node_that_is_up() {
    check(
        Scenario::new,
        &[
            ("allow", "WrongState"),
            ("begin 1 internal; allow", "WrongState"),
            ("join 1 1; begin 1; allow", "WrongState"),
            ("begin 1; allow; migrate 2", "WrongState"),
        ],
    );
    check(
        Scenario::attached,
        &[
            ("migrate 2", "AttachedTo"),
            ("allow; migrate 1", "AttachedTo"),
            ("allow; down 2; migrate 2", "NodeIsDown"),
            ("allow; detach clean; begin 1 internal; activate ab; migrate 2", "AttachedTo"),
        ],
    );
}

#[test]
fn revert_ends_the_migration() {
    let scenario = after("snap s; taken s ab; snap u hidden; taken u ab; detach clean; down 2")
        .then("revert s u 1; begin 1 internal; activate a; reverted s");
    assert_eq!(scenario.volume().migration, None);
    assert_eq!(scenario.volume().last_written, scenario.volume().epoch);
}
