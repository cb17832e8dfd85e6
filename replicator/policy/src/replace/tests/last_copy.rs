//! No replica is deleted while it may have the last intact copy of a block (R37).

use super::*;
use metadata::{ClusterVersion, Refused};
use types::LostBlocks;

/// Like [`attached`], in a cluster that has finalized its upgrade.
fn upgraded(repl: u64) -> Cluster {
    let mut cluster = attached(repl);
    cluster.done(Command::FinalizeUpgrade { version: ClusterVersion::LAST_COPY });
    cluster
}

/// The replica on node 2 was replaced on node 3, whose rebuild has met a bad block.
fn rebuilt_with_damage() -> Cluster {
    let mut cluster = upgraded(2);
    cluster.mark_down(2);
    cluster.shrink(2);
    assert_eq!(cluster.next(&[2]), "add on 3");
    cluster.ready(3);
    let Volume { volume, epoch, isr_version, .. } = cluster.state.volumes[&VOLUME];
    let add = cluster.as_in_sync(replica(3));
    cluster.done(Command::GrowIsr { volume, epoch, isr_version, add, met_damage: true });
    cluster
}

impl Cluster {
    fn awaits_scrub(&self) -> bool {
        awaits_scrub(&self.state, &self.state.volumes[&VOLUME])
    }

    /// Completes a scrub that finds `blocks` lost blocks.
    fn scrub(&mut self, blocks: u32) {
        let Volume { volume, epoch, isr_version, size, .. } = self.state.volumes[&VOLUME];
        let mut lost = vec![LostBlocks { snapshot: None, offset: 0, blocks }];
        lost.retain(|run| run.blocks > 0);
        self.done(Command::RecordLoss { volume, checked_from: 0, checked_to: size, lost });
        self.done(Command::Scrubbed { volume, epoch, isr_version });
    }
}

#[test]
fn replaced_replica_is_kept_until_it_has_supplied_the_lost_blocks() {
    let mut cluster = rebuilt_with_damage();
    assert_eq!(cluster.next(&[2]), "nothing", "the loss is not recorded yet");
    cluster.scrub(1);
    assert_eq!(cluster.next(&[2]), "nothing");
    let isr_version = cluster.isr_version();
    let removal = Action::Remove { volume: VOLUME, replica: replica(2), isr_version };
    let command = removal.command(|_| unreachable!()).unwrap();
    assert!(matches!(cluster.apply(command), Err(Refused::NotEligible { .. })), "a late proposal");

    cluster.done(Command::RegisterNode(info(2)));
    assert_eq!(cluster.next(&[]), "nothing");
    cluster.grow(2);
    assert_eq!((cluster.in_sync(), cluster.awaits_scrub()), (vec![1, 2, 3], true));
    assert_eq!(cluster.next(&[]), "nothing");
    cluster.scrub(0);
    assert!(cluster.next(&[]).starts_with("release"));
}

#[test]
fn replaced_replica_is_removed_once_no_block_is_lost() {
    let mut cluster = rebuilt_with_damage();
    cluster.scrub(1);
    cluster.scrub(0);
    assert_eq!(cluster.next(&[2]), "remove from 2");
}

#[test]
fn detached_volume_gets_an_engine_when_the_kept_replica_returns() {
    let mut cluster = rebuilt_with_damage();
    cluster.scrub(1);
    cluster.detach();
    assert_eq!(cluster.next(&[2]), "nothing");
    assert!(offline_rebuild_done(&cluster.state, VOLUME));
    cluster.done(Command::RegisterNode(info(2)));
    assert!(cluster.next(&[]).starts_with("rebuild on"));
    assert!(!offline_rebuild_done(&cluster.state, VOLUME));
}

#[test]
fn lower_replica_count_takes_effect_after_a_scrub() {
    for is_detached in [false, true] {
        let mut cluster = upgraded(2);
        if is_detached {
            cluster.detach();
        }
        cluster.modify(Some(1), None);
        assert!(cluster.awaits_scrub());
        if is_detached {
            assert!(cluster.next(&[]).starts_with("rebuild on"));
            cluster.attach(1);
        }
        assert_eq!(cluster.next(&[]), "nothing");
        cluster.scrub(0);
        assert_eq!(cluster.next(&[]), "release from 2");
    }
}

#[test]
fn scrub_of_an_earlier_isr_does_not_count() {
    let mut cluster = upgraded(3);
    cluster.modify(Some(1), None);
    let Volume { volume, epoch, isr_version, .. } = cluster.state.volumes[&VOLUME];
    cluster.shrink(3);
    assert!(cluster.apply(Command::Scrubbed { volume, epoch, isr_version }).is_err());
    assert!(cluster.awaits_scrub());
}

#[test]
fn accepting_a_loss_in_a_snapshot_gives_up_a_replica_that_lacks_the_snapshot() {
    let mut cluster = upgraded(2);
    cluster.snapshot(1, false);
    cluster.shrink(2);
    cluster.snapshot(2, false);
    for (number, expected) in [(1, ReplicaState::Ready), (2, ReplicaState::Deleting)] {
        let snapshots = [crate::testing::snapshot(number)].into();
        cluster.done(Command::AcceptLoss { volume: VOLUME, snapshots });
        assert_eq!(cluster.state.volumes[&VOLUME].replicas[&replica(2)].state, expected);
    }
}
