//! A committed entry that no node can apply (R32).

use crate::common::{Cluster, nbd, recover, until, volume_of};
use client::api::{CreateVolumeRequest, RecordActionRequest};
use metadata::{HardState, LogBatch, LogEntry, LogStore as _};
use replicator::meta::wal::{Identity, RealDirectory, Wal};
use types::NodeId;

const SIZE: u64 = 16 << 20;

/// Appends a field of a protobuf message whose value is a varint.
fn put_field(bytes: &mut Vec<u8>, field: u8, mut value: u64) {
    bytes.push(field << 3);
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}

/// Appends a malformed command to the log of the stopped node 1, in a term that no other log has.
fn append_malformed_command(cluster: &mut Cluster) {
    let directory = RealDirectory::lock(&cluster.node(1).data_dir().join("meta")).unwrap();
    let identity = Identity { cluster: cluster.id, node: NodeId(1) };
    let (mut wal, log) = Wal::open_in(directory, identity, || unreachable!()).unwrap();
    let term = log.hard_state.term + 10;
    let index = log.entries.last().map_or(log.snapshot.index, |entry| entry.index) + 1;
    // raft-rs' `Entry`, with two bytes of data in field 4.
    let mut bytes = Vec::new();
    put_field(&mut bytes, 2, term);
    put_field(&mut bytes, 3, index);
    bytes.extend([4 << 3 | 2, 2, 11, 0xff]);
    let hard_state = Some(HardState { term, ..log.hard_state });
    wal.persist(&LogBatch { hard_state, entries: vec![LogEntry { index, term, bytes }] }).unwrap();
}

async fn halted(cluster: &Cluster, node: usize) {
    let client = cluster.client(node);
    let report = async || client.get_node().await.ok().filter(|report| report.halted);
    let reason = until("the node has halted", report).await.suspended;
    assert!(reason.contains("cannot be read"), "{reason}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn devices_keep_running_and_the_cluster_can_be_recovered() {
    let mut cluster = Cluster::start().await;
    let three = cluster.client(3);
    let request = CreateVolumeRequest { repl: 1, preferred_nodes: vec![3], ..volume_of("v", SIZE) };
    let id = three.create_volume(request).await.unwrap().volume_id;
    let attach = async || three.attach_volume(&id, "nbd").await.ok();
    let socket = until("it is attached", attach).await.nbd_socket;
    let device = nbd::Client::connect(socket.as_ref(), SIZE);

    // Without node 2, node 1 has every committed entry.
    cluster.node(2).kill().unwrap();
    let action = RecordActionRequest { message: "test".into(), ..Default::default() };
    until("it is committed", async || three.record_action(action.clone()).await.ok()).await;
    cluster.node(1).kill().unwrap();
    append_malformed_command(&mut cluster);
    cluster.node(1).start().unwrap();
    halted(&cluster, 1).await;
    halted(&cluster, 3).await;
    device.write(0, 7, 4096).await.unwrap();
    assert_eq!(device.read(0, 4096).await.unwrap(), [7; 4096]);

    // A restarted node may not know that the entry is committed, until it wins an election.
    cluster.node(1).kill().unwrap();
    cluster.node(1).start().unwrap();
    cluster.node(2).start().unwrap();
    halted(&cluster, 1).await;
    device.write(0, 8, 4096).await.unwrap();

    recover(&three).await;
    for node in 1..=3 {
        cluster.ready(node).await;
    }
    until("it is detached", async || three.detach_volume(&id).await.ok()).await;
    let socket = until("it is attached again", attach).await.nbd_socket;
    let device = nbd::Client::connect(socket.as_ref(), SIZE);
    assert_eq!(device.read(0, 4096).await.unwrap(), [8; 4096]);
}
