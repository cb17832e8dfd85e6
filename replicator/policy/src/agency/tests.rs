use super::Objection::{BelongsTo, Late, LeaderOnly, NotGranted};
use super::Standing::{Doubtful, Foreign, Granted, Over, Plausible};
use super::*;
use crate::testing::{Cluster, ENGINE, VOLUME, info, replica, snapshot};

/// Node 1 holds epoch 1 of a volume with copies on nodes 1 and 2.
fn attached() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.volume(&[1, 2]);
    cluster.attach(1);
    cluster
}

#[test]
fn a_node_proposes_only_what_concerns_its_own_attachment_or_disk() {
    let mut cluster = attached();
    cluster.begin_snapshot(1, false);
    let (volume, epoch, isr_version) = (VOLUME, Epoch(1), cluster.isr_version());
    let (replica, snapshot) = (replica(2), snapshot(1));
    let [one, two] = [1, 2].map(|node| Some(BelongsTo(NodeId(node))));
    let nobody = [Some(LeaderOnly); 3];
    let shrink = |epoch| Command::ShrinkIsr { volume, epoch, isr_version, remove: vec![replica] };
    for (command, wanted) in [
        (Command::RegisterNode(info(1)), nobody),
        (Command::NodeLost { node: NodeId(1) }, nobody),
        (Command::Fence { volume, expected_epoch: epoch }, nobody),
        (Command::FenceSealed { volume, epoch, replica }, nobody),
        (Command::ReleaseReplica { volume, replica, isr_version }, nobody),
        (shrink(Epoch(0)), [None; 3]),
        (shrink(epoch), [None, one, one]),
        (shrink(Epoch(2)), [Some(NotGranted(Epoch(2))); 3]),
        (
            Command::SnapshotTaken { snapshot, epoch, isr_version, holders: vec![] },
            [None, one, one],
        ),
        (Command::SnapshotDropped { snapshot, replica }, [two, None, two]),
        (
            Command::ReplicaFailed { replica, reason: String::new() },
            [None, None, Some(Late { volume, current: epoch })],
        ),
    ] {
        let found = [1, 2, 3].map(|node| objection(&cluster.state, NodeId(node), &command));
        assert_eq!(found, wanted, "{command:?}");
    }
}

/// Of epochs 1 to 4, while node 3 leads.
fn standings(cluster: &Cluster, node: u64, seals: bool) -> [Standing; 4] {
    [1, 2, 3, 4].map(Epoch).map(|epoch| {
        let sealer = seals.then(|| fence_instance(VOLUME, epoch));
        let claim = Claim { node: NodeId(node), volume: VOLUME, epoch, sealer };
        standing(&cluster.state, Some(NodeId(3)), &claim)
    })
}

#[test]
fn an_epoch_serves_its_holder_only_and_no_step_of_a_failover_is_doubted() {
    let mut cluster = attached();
    assert_eq!(standings(&cluster, 1, false), [Granted, Plausible, Doubtful, Doubtful]);
    assert_eq!(standings(&cluster, 2, false), [Foreign, Doubtful, Doubtful, Doubtful]);
    assert_eq!(standings(&cluster, 2, true), [Foreign, Doubtful, Doubtful, Doubtful]);
    assert_eq!(standings(&cluster, 3, true), [Foreign, Plausible, Plausible, Plausible]);
    let claim = Claim { node: NodeId(2), volume: VOLUME, epoch: Epoch(2), sealer: Some(ENGINE) };
    assert_eq!(standing(&cluster.state, None, &claim), Plausible, "cut off from Raft");

    cluster.done(Command::NodeLost { node: NodeId(1) });
    assert_eq!(standings(&cluster, 2, false), [Foreign, Plausible, Plausible, Doubtful]);

    cluster.done(Command::Fence { volume: VOLUME, expected_epoch: Epoch(1) });
    assert_eq!(standings(&cluster, 2, false), [Over(Epoch(2)), Foreign, Plausible, Doubtful]);
    assert_eq!(standings(&cluster, 2, true)[1], Granted);
    assert_eq!(standing(&cluster.state, None, &claim), Foreign, "it would shut the fence out");
}

#[test]
fn an_epoch_ends_with_its_attachment() {
    let mut cluster = attached();
    cluster.detach();
    assert_eq!(standings(&cluster, 1, false), [Over(Epoch(1)), Plausible, Doubtful, Doubtful]);
}
