//! Outages that applications see only as a pause.

use super::support::Outage::{self, DisksStall, SwitchOff, SwitchReboots, SwitchSilent};
use super::support::{Busy, Mounted, cluster, is_marked_down, outcome, state};
use client::api::EventKind;
use e2e::differing_blocks;
use futures::future::join_all;
use lab::Lab;
use lab::disk::Mode;
use std::time::Duration;
use tokio::time::sleep;

/// A volume's name and epoch, whether a replica is out of sync, and how often one has rejoined.
async fn history(lab: &Lab, id: &str) -> (String, u64, bool, usize) {
    let volume = state(lab, id).await;
    let events = lab.client(3).unwrap().last_events(512, id).await.unwrap();
    let rejoins = events.iter().filter(|event| event.kind() == EventKind::IsrGrown).count();
    (volume.name, volume.epoch, volume.degraded, rejoins)
}

/// Runs each outage for its number of seconds, under busy volumes with and without a local replica
/// and an idle filesystem on each node. No I/O may fail, and no epoch or ISR may change.
async fn nothing_changes(shared_disk: bool, outages: &[(Outage, u64)]) {
    let lab = cluster(shared_disk).await;
    let idle = join_all((1..=3).map(|node| Mounted::on(&lab, node, &[]))).await;
    let busy = [Busy::on(&lab, 1).await, Busy::on(&lab, 3).await];
    let versions = async || {
        let ids = busy
            .iter()
            .map(|attached| &attached.id)
            .chain(idle.iter().map(|attached| &attached.volume.volume_id));
        join_all(ids.map(|id| history(&lab, id))).await
    };
    let before = versions().await;
    for &(outage, seconds) in outages {
        outage.begin(&lab);
        sleep(Duration::from_secs(seconds)).await;
        outage.end(&lab);
        join_all(busy.iter().map(|volume| volume.makes_progress(&lab))).await;
        for volume in &idle {
            outcome(volume.write("after")).await.unwrap();
        }
        lab.wait_ready(1..=3).await.unwrap();
        assert_eq!(versions().await, before, "{outage:?} for {seconds} s");
    }
    busy.into_iter().for_each(Busy::verify);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_of_the_switch_or_of_all_disks_is_a_pause() {
    nothing_changes(false, &[(SwitchOff, 15), (DisksStall, 15)]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn short_outages_drop_no_replica() {
    let switch = [2, 3, 4, 6].into_iter().flat_map(|s| [(SwitchOff, s), (SwitchSilent, s)]);
    // A short outage can start an engine's probation, during which the next one may drop a replica
    // (docs/reference/limits-faults.md). So each gets its own cluster.
    for outage in switch {
        nothing_changes(true, &[outage]).await;
    }
    nothing_changes(true, &[(DisksStall, 6), (DisksStall, 7)]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn a_port_that_comes_up_late_is_waited_for() {
    nothing_changes(false, &[1, 2, 3].map(|late| (SwitchReboots { late }, 15))).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn long_outages_are_a_pause() {
    nothing_changes(true, &[(SwitchSilent, 15), (SwitchOff, 60), (DisksStall, 70)]).await;
}

/// Stalls the disk with the pool and the Raft log of the pod's node, until I/O has continued.
async fn the_other_replica_serves(pod_on_leader: bool) {
    let lab = cluster(true).await;
    let leader = lab.local_client(1).unwrap().get_node().await.unwrap().leader;
    let node = if pod_on_leader { leader } else { leader % 3 + 1 };
    let mounted = Mounted::on(&lab, node, &[]).await;
    let id = &mounted.volume.volume_id;
    let before = state(&lab, id).await;
    assert!(before.replicas.iter().any(|replica| replica.node == node));

    lab.set_disk(node, Mode::Hangs).unwrap();
    let begun = std::time::Instant::now();
    outcome(mounted.write("during")).await.unwrap();
    println!("the write took {:.1?}", begun.elapsed());
    sleep(Duration::from_secs(12).saturating_sub(begun.elapsed())).await;
    outcome(mounted.write("later")).await.unwrap();
    lab.set_disk(node, Mode::Healthy).unwrap();

    let engine = lab.local_client(node).unwrap();
    assert_eq!(differing_blocks(&lab, node, &engine, id, 2).await.unwrap(), 0);
    assert_eq!(state(&lab, id).await.epoch, before.epoch, "the volume was fenced");
}

#[tokio::test(flavor = "multi_thread")]
async fn io_continues_while_the_leaders_only_disk_stalls() {
    the_other_replica_serves(true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn io_continues_while_a_followers_only_disk_stalls() {
    the_other_replica_serves(false).await;
}

/// The only voter keeps its quorum, and marks the other node as down.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_down_keeps_a_volume_that_no_other_node_asks_for() {
    let lab = e2e::lab(2).await.unwrap();
    let busy = Busy::on(&lab, 2).await;
    SwitchOff.begin(&lab);
    is_marked_down(&lab, 2).await;
    let voter = lab.local_client(1).unwrap().with_deadline(Duration::from_secs(2));
    let refused = async || {
        let error = voter.create_snapshot("backup", &busy.id).await.unwrap_err();
        Ok(error.message().contains("AttachedNodeDown"))
    };
    e2e::eventually("a snapshot is refused, and does not fence", refused).await.unwrap();
    SwitchOff.end(&lab);
    busy.makes_progress(&lab).await;
    busy.verify();
}
