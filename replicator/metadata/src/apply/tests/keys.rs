//! Encrypted volumes: who sets a key, who inherits it, when it goes, and what older software makes of it.

use super::story::VOLUME;
use super::{Story, check};
use crate::{State, decode, encode};

/// An encrypted volume with snapshot x.
fn encrypted() -> Story {
    let mut story = Story::nodes();
    let steps = "create data encrypted; ready a; ready b; key 1 one; begin 1; activate ab; snap x; taken x ab; detach";
    steps.split(';').for_each(|step| story.must(step));
    story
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
            ("key 2", "Invalid length of the key"),
            ("delete; key 2 two", "Ok"),
            ("key 1 one #5", "NoVolume"),
        ],
    );
    check(Story::new, &[("key 1 one", "Invalid volume")]);
}

#[test]
fn plain_and_encrypted_are_never_taken_for_each_other() {
    check(
        encrypted,
        &[
            ("create data encrypted", "Existing"),
            ("create data", "Conflict encrypted"),
            ("create copy id=5 on=c repl=1 source=x", "Invalid encrypted"),
        ],
    );
    let restore =
        "begin 1; activate ab; snap x; taken x ab; create copy id=5 on=c repl=1 source=x encrypted";
    check(
        Story::new,
        &[("create data encrypted", "Conflict encrypted"), (restore, "Invalid encrypted")],
    );
}

#[test]
fn a_key_goes_to_copies_and_ends_with_the_last_snapshot() {
    let mut story = encrypted();
    let key = story.state.keys[&VOLUME].clone();
    story.must("delete");
    story.must("create copy id=5 on=c repl=1 source=x encrypted");
    assert_eq!(Vec::from_iter(story.state.keys.values()), [&key, &key]);
    story.must("delete #5");
    story.must("unsnap x");
    assert!(story.state.keys.is_empty());
}

#[test]
fn older_software_reads_a_state_unless_it_has_encrypted_volumes() {
    /// Whether `state` can be read as the fields that it had before.
    fn is_read(state: &State) -> bool {
        fn same<T: serde::de::DeserializeOwned + PartialEq>(bytes: &[u8], fields: T) -> bool {
            decode(bytes) == Ok(fields)
        }
        let s = state.clone();
        let fields = (
            s.applied,
            s.applied_term,
            s.membership,
            s.nodes,
            s.retired,
            s.volumes,
            s.snapshots,
            s.events,
            s.last_event,
        );
        same(&encode(state).unwrap(), fields)
    }
    for (story, read) in [(Story::new(), true), (encrypted(), false)] {
        assert_eq!(is_read(&story.state), read);
        let bytes = encode(&story.state).unwrap();
        assert_eq!(decode(&bytes), Ok(story.state));
        assert!(decode::<State>(&bytes[..bytes.len() - 1]).is_err());
        assert!(decode::<State>(&[&bytes[..], &[0]].concat()).is_err());
    }
}
