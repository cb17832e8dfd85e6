//! Wrapped keys are stored only in the log, which erases obsolete ones.

use super::Cluster;
use super::fuzz::{VOLUME, commands};
use crate::{Command, WrappedKey};

fn key(generation: u8) -> WrappedKey {
    WrappedKey { generation: generation.into(), bytes: vec![generation; 97] }
}

/// Whether the log of each node has that key.
fn stored(cluster: &Cluster, generation: u8) -> [bool; 3] {
    let wanted = key(generation).bytes;
    [1, 2, 3].map(|node| {
        let log = cluster.members[&node].log.contents.borrow();
        let mut parts = log.entries.iter().map(|entry| &entry.bytes).chain([&log.snapshot.state]);
        parts.any(|part| part.windows(wanted.len()).any(|bytes| bytes == wanted))
    })
}

#[test]
fn a_key_that_was_replaced_or_deleted_leaves_every_log() {
    let mut cluster = Cluster::new(3, 0);
    assert_eq!(cluster.elect(), 1);
    let creation = commands()
        .into_iter()
        .take_while(|command| !matches!(command, Command::BeginAttach { .. }));
    for command in creation.chain([Command::SetKey { volume: VOLUME, key: key(1) }]) {
        cluster.must(1, command);
    }
    assert_eq!(stored(&cluster, 1), [true; 3]);

    cluster.kill(3);
    cluster.must(1, Command::SetKey { volume: VOLUME, key: key(2) });
    assert_eq!(stored(&cluster, 1), [false, false, true]);
    cluster.start(3).unwrap();
    cluster.tick(30);
    assert_eq!([stored(&cluster, 1), stored(&cluster, 2)], [[false; 3], [true; 3]]);

    // Like the daemon's cache, this one records only that there is a key.
    cluster.kill(2);
    let applied = cluster.members[&2].applied.durable.clone();
    applied.borrow_mut().as_mut().unwrap().keys.insert(VOLUME, WrappedKey::default());
    cluster.start(2).unwrap();
    cluster.tick(5);
    assert_eq!(cluster.state(2).keys[&VOLUME], key(2));

    cluster.must(1, Command::DeleteVolume { volume: VOLUME, only_if_incomplete: false });
    assert_eq!(stored(&cluster, 2), [false; 3]);
}
