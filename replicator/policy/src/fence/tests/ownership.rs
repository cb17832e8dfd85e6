//! How an engine, a waiting attach and a migration learn that a volume has changed hands (R2, R36).

use crate::attachment::{AfterRefusal, after_refusal, answer, decided, is_ours, situation};
use crate::migration::is_current;
use crate::testing::{Cluster, ENGINE, VOLUME};
use engine::IsrAnswer;
use metadata::{Command, Migration};
use types::{EngineInstance, Epoch, NodeId};

fn other_engine() -> EngineInstance {
    EngineInstance::from_bytes([9; 16])
}

#[test]
fn volume_belongs_to_one_engine_under_one_epoch() {
    let state = Cluster::attached(&[1, 2]).state;
    assert!(is_ours(&state, VOLUME, Epoch(1), ENGINE));
    assert!(!is_ours(&state, VOLUME, Epoch(0), ENGINE));
    assert!(!is_ours(&state, VOLUME, Epoch(1), other_engine()));
}

#[test]
fn engine_of_an_older_epoch_is_told_that_it_is_superseded() {
    let mut cluster = Cluster::attached(&[1, 2]);
    let epoch = Epoch(0);
    let isr_version = cluster.isr_version();
    let outcome =
        cluster.apply(Command::ShrinkIsr { volume: VOLUME, epoch, isr_version, remove: vec![] });
    assert_eq!(answer(&outcome), Some(IsrAnswer::Superseded));
    assert_eq!(decided(&cluster.state, VOLUME, epoch), IsrAnswer::Superseded);
    assert_eq!(after_refusal(&outcome.unwrap_err()), AfterRefusal::Recheck);
}

#[test]
fn attach_fails_while_the_attached_node_is_up_and_then_waits_for_its_fence() {
    let mut cluster = Cluster::attached(&[1, 2]);
    let node = NodeId(2);
    let attach = Command::BeginAttach {
        volume: VOLUME,
        node,
        instance: other_engine(),
        expected_epoch: Epoch(1),
        internal: false,
    };
    assert_eq!(after_refusal(&cluster.apply(attach.clone()).unwrap_err()), AfterRefusal::Fail);
    let before = cluster.state.clone();
    cluster.done(Command::NodeDown { node: NodeId(1) });
    assert_ne!(situation(&before, VOLUME, node), situation(&cluster.state, VOLUME, node));
    assert_eq!(after_refusal(&cluster.apply(attach).unwrap_err()), AfterRefusal::Wait);
}

#[test]
fn detach_ends_a_migration_only_after_the_switch() {
    for switched in [false, true] {
        let mut record = Cluster::attached(&[1, 2]).state.volumes[&VOLUME].clone();
        record.migration =
            Some(Migration { id: ENGINE, source: NodeId(2), target: NodeId(1), switched });
        assert!(is_current(&record, ENGINE));
        assert!(!is_current(&record, other_engine()));
        record.attachment = metadata::Attachment::Detached;
        assert_eq!(is_current(&record, ENGINE), !switched);
    }
}

#[test]
fn target_keeps_a_migratable_volume_after_the_record_of_the_migration_has_ended() {
    let mut record = Cluster::attached(&[1, 2]).state.volumes[&VOLUME].clone();
    assert!(!is_current(&record, ENGINE));
    record.migratable = true;
    assert!(is_current(&record, ENGINE));
}
