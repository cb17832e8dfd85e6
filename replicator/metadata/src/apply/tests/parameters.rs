//! Names, claims, sizes and topologies: their limits (guarantee 6), and how they are shown.

use super::scenario::{VOLUME, info, snapshot};
use super::{Scenario, check};
use crate::{Command, Constraints, NodeInfo, Segment, WrappedKey};

/// Checks that `field` takes 1 to `longest` printable bytes.
fn check_text(field: &str, longest: usize, command: impl Fn(String) -> Command) {
    let answer = |text| Scenario::after("snap s").answer(&command(text));
    for text in ["x".into(), "x".repeat(longest)] {
        assert_eq!(answer(text), "Ok", "{field}");
    }
    for text in [String::new(), "a\nb".into(), "x".repeat(longest + 1)] {
        assert_eq!(answer(text), format!("Invalid {field}"));
    }
}

fn zone_b() -> Segment {
    Segment { node: None, zone: Some("b".into()) }
}

#[test]
fn texts_are_accepted_up_to_their_longest_length() {
    check_text("name", 253, |name| Command::RegisterNode(NodeInfo { name, ..info(1) }));
    check_text("zone", 63, |zone| Command::RegisterNode(NodeInfo { zone: Some(zone), ..info(1) }));
    check_text("claim", 317, |claim| Command::BindSnapshot { snapshot: snapshot("s"), claim });
    check_text("claim", 317, |claim| Command::BindVolume {
        volume: VOLUME,
        claim,
        binding: "pv".into(),
    });
    check_text("binding", 4096, |binding| Command::BindVolume {
        volume: VOLUME,
        claim: "ns/db".into(),
        binding,
    });
    check(Scenario::nodes, &[(&format!("create {}", "x".repeat(128)), "Created")]);
}

#[test]
fn largest_volume_is_accepted() {
    let largest = types::MAX_VOLUME;
    check(
        || Scenario::nodes().then("pool-size 1 1000000; pool-size 2 1000000"),
        &[
            (&format!("create data bytes={largest}"), "Created"),
            (&format!("create data bytes={}", largest + types::REGION), "Invalid size"),
        ],
    );
}

#[test]
fn requested_size_follows_expansions_and_never_shrinks() {
    let scenario = Scenario::after("expand 2048; expand 512");
    assert_eq!(scenario.volume().requested_size, 2048 << 20);
}

#[test]
fn allowed_topology_is_changed_by_compare_and_set_and_outlasts_the_volume() {
    let restrict =
        |modified| Command::RestrictVolume { volume: VOLUME, modified, allowed: [zone_b()].into() };
    let mut scenario = Scenario::attached();
    assert_eq!(scenario.answer(&restrict(1)), "SpecChanged");
    assert_eq!(scenario.answer(&restrict(0)), "Ok");
    assert_eq!(scenario.answer(&restrict(0)), "Ok", "a duplicate");

    let mut deleted = scenario.then("snap s; taken s ab; detach clean; delete");
    assert_eq!(deleted.volume().constraints.allowed, [zone_b()].into());
    assert_eq!(deleted.answer(&restrict(1)), "NoVolume");
}

#[test]
fn constraints_are_shown_in_words() {
    assert_eq!(Constraints::default().to_string(), "any node");
    let node = Segment { node: Some("n1".into()), zone: None };
    let constraints =
        Constraints { allowed: [zone_b(), node].into(), group: Some("db".into()), exclusive: true };
    assert_eq!(constraints.to_string(), "zone b or node n1, exclusive group db");
}

#[test]
fn refusals_name_the_state_that_they_found() {
    for (steps, refused, expected) in [
        ("", "fence", "is detached"),
        ("failed b", "ready b", "it is failed"),
        ("snap s", "dropped s a", "is being taken"),
        ("", "create data fs=xfs", "fstype ext4, but xfs"),
    ] {
        let refusal = Scenario::after(steps).step(refused).unwrap_err().to_string();
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn events_name_their_subject() {
    assert!(Scenario::after("snap s as=daily").last_message().starts_with("snapshot \"daily\""));
    assert_eq!(Scenario::after("join 1 1").last_message(), "session 1 began");
}

#[test]
fn key_bytes_are_never_logged() {
    let key = WrappedKey { generation: 2, bytes: "secret".into() };
    assert_eq!(format!("{key:?}"), "WrappedKey { generation: 2, .. }");
}
