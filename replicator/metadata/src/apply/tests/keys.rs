//! Keys of encrypted volumes: setting, inheriting and dropping them.

use super::scenario::VOLUME;
use super::{Scenario, check};
use crate::{State, decode, encode};

/// An encrypted volume with snapshot x.
fn encrypted() -> Scenario {
    let mut scenario = Scenario::nodes();
    let steps = "create data encrypted; ready a; ready b; key 1 one; begin 1; activate ab; snap x; taken x ab; detach";
    steps.split(';').for_each(|step| scenario.must(step));
    scenario
}

#[test]
fn a_key_is_set_by_compare_and_set() {
    check(
        encrypted,
        &[
            ("key 1 one", "Ok"),
            ("key 1 other", "KeyChanged"),
            ("key 2 two", "Ok"),
            ("key 3 three", "KeyChanged"),
            ("key 2 two; key 1 one", "KeyChanged"),
            ("key 2", "Invalid key length"),
            ("delete; key 2 two", "Ok"),
            ("key 1 one #5", "NoVolume"),
        ],
    );
    check(Scenario::new, &[("key 1 one", "Invalid volume")]);
}

#[test]
fn encrypted_flag_must_match_existing_volume_and_source() {
    check(
        encrypted,
        &[
            ("create data encrypted", "Existing"),
            ("create data", "Conflict encrypted"),
            ("create copy id=5 on=A repl=1 source=x", "Invalid encrypted"),
        ],
    );
    let restore =
        "begin 1; activate ab; snap x; taken x ab; create copy id=5 on=A repl=1 source=x encrypted";
    check(
        Scenario::new,
        &[("create data encrypted", "Conflict encrypted"), (restore, "Invalid encrypted")],
    );
}

#[test]
fn key_is_inherited_and_dropped_with_the_last_snapshot() {
    let mut scenario = encrypted();
    let key = scenario.state.keys[&VOLUME].clone();
    scenario.must("delete");
    scenario.must("create copy id=5 on=A repl=1 source=x encrypted");
    assert_eq!(Vec::from_iter(scenario.state.keys.values()), [&key, &key]);
    scenario.must("delete #5");
    scenario.must("unsnap x");
    assert!(scenario.state.keys.is_empty());
}

#[test]
fn state_with_keys_survives_encoding() {
    let state = encrypted().state;
    let bytes = encode(&state).unwrap();
    assert_eq!(decode(&bytes), Ok(state));
    assert!(decode::<State>(&bytes[..bytes.len() - 1]).is_err());
    assert!(decode::<State>(&[&bytes[..], &[0]].concat()).is_err());
}
