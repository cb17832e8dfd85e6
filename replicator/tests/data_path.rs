//! Data threads of several nodes in one process, on real pools (files), loopback sockets and the
//! NBD front-end, without Raft: the test plays the control plane.

use crate::common::HANG_TIMEOUT;
use crate::common::data_nodes::{DataNodes, SIZE};
use crate::common::nbd::Client;
use data::DataEvent;
use metadata::Limits;
use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, UnixAddr, bind, listen, socket,
};
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;
use tokio::time::timeout;
use types::{EngineInstance, Epoch, NodeId, Process};
use uuid::Uuid;
use wire::{Hello, Role, WireError};

#[tokio::test(flavor = "multi_thread")]
async fn writes_reach_both_replicas_and_reads_come_back() {
    let mut cluster = DataNodes::new(2).await;
    let client = cluster.attach(0, 1).await;
    client.write(0, 0xa5, 4096).await.unwrap();
    client.write(5 << 20, 0x5a, 1 << 20).await.unwrap();
    assert_eq!(client.read(5 << 20, 1 << 20).await.unwrap(), vec![0x5a; 1 << 20]);
    assert_eq!(client.read(4096, 4096).await.unwrap(), vec![0; 4096]);
    let compared = cluster.handle(0).compare(cluster.volume, 0..u64::MAX).await.unwrap();
    assert_eq!((compared.replicas, compared.different, compared.bytes), (2, 0, SIZE));
    let [here, there] = [
        cluster.handle(0).threads()[0].statistics().await,
        cluster.handle(1).threads()[0].statistics().await,
    ]
    .map(Result::unwrap);
    let io = here.volumes[0].2;
    let bytes = (1 << 20) + 4096;
    assert_eq!(
        (io.write.bytes, io.read.bytes, io.in_flight),
        (bytes, bytes, 0),
        "only the client's I/O is counted"
    );
    assert!(io.write.time > Duration::ZERO && there.disk.write.bytes >= bytes, "{io:?} {there:?}");
    drop(client);
    cluster.handle(0).detach_frontends(cluster.volume).await.unwrap();
    assert!(cluster.handle(0).stop_engine(cluster.volume).await.unwrap(), "a clean stop");
    // The other node reads the same data, and needs no resync after the clean stop.
    let client = cluster.attach(1, 2).await;
    assert_eq!(cluster.isr.len(), 2);
    assert_eq!(client.read(0, 4096).await.unwrap(), vec![0xa5; 4096]);
}

/// A session's last response must get through, however old its connection is.
#[tokio::test(flavor = "multi_thread")]
async fn long_idle_volume_stops_cleanly() {
    let mut cluster = DataNodes::new(2).await;
    let client = cluster.attach(0, 1).await;
    client.write(0, 1, 4096).await.unwrap();
    // Longer than the handshake timeout of a data connection.
    tokio::time::sleep(Duration::from_secs(6)).await;
    drop(client);
    cluster.handle(0).detach_frontends(cluster.volume).await.unwrap();
    assert!(cluster.handle(0).stop_engine(cluster.volume).await.unwrap(), "a clean stop");
}

#[tokio::test(flavor = "multi_thread")]
async fn returning_replica_copies_only_what_differs() {
    let mut cluster = DataNodes::new(2).await;
    let client = cluster.attach(0, 1).await;
    client.write(0, 1, 4 << 20).await.unwrap();
    cluster.halt(1);
    let writer = {
        let client = client.clone();
        tokio::spawn(async move { client.write(8 << 20, 2, 1 << 20).await })
    };
    assert!(matches!(cluster.grant(0).await, DataEvent::ShrinkIsr { .. }));
    writer.await.unwrap().unwrap();
    assert_eq!(cluster.isr, [cluster.nodes[0].replica]);
    cluster.run(1);
    assert!(matches!(cluster.grant(0).await, DataEvent::GrowIsr { .. }));
    let compared = loop {
        match cluster.handle(0).compare(cluster.volume, 0..u64::MAX).await {
            Ok(result) if result.replicas == 2 => break result,
            _ => tokio::task::yield_now().await,
        }
    };
    assert_eq!(compared.different, 0);
    let status = cluster.handle(0).engine_status(cluster.volume).await.unwrap();
    let back = status.members.iter().find(|m| m.replica == cluster.nodes[1].replica).unwrap();
    assert!(back.progress.copied >= 1 << 20, "{back:?}");
    assert!(back.progress.copied < SIZE / 2, "only what may differ: {back:?}");
    drop(client);
    cluster.handle(0).detach_frontends(cluster.volume).await.unwrap();
    assert!(
        cluster.handle(0).stop_engine(cluster.volume).await.unwrap(),
        "clean again after a resync"
    );
}

/// Dirty bitmaps (docs/internals/decisions/resync.md), with real stores and sockets. Sync points
/// are not observable, so each round waits longer for two of them to pass.
#[tokio::test(flavor = "multi_thread")]
async fn writes_before_a_sync_point_are_not_compared_after_a_crash() {
    let mut cluster = DataNodes::new(2).await;
    let mut client = cluster.attach(0, 1).await;
    for epoch in 2..16 {
        client.write(0, 1, 4 << 20).await.unwrap();
        tokio::time::sleep(Duration::from_secs(epoch - 1)).await;
        cluster.handle(0).fail_engine(cluster.volume);
        drop(client);
        cluster.handle(0).detach_frontends(cluster.volume).await.unwrap();
        assert!(!cluster.handle(0).stop_engine(cluster.volume).await.unwrap(), "no clean stop");
        client = cluster.attach(0, epoch).await;
        let status = cluster.handle(0).engine_status(cluster.volume).await.unwrap();
        if cluster.isr.len() == 2 && status.members.iter().all(|member| member.progress.total == 0)
        {
            return;
        }
    }
    panic!("the replicas were compared each time");
}

#[tokio::test(flavor = "multi_thread")]
async fn seal_fences_the_previous_engine() {
    let mut cluster = DataNodes::new(2).await;
    let client = cluster.attach(0, 1).await;
    client.write(0, 1, 4096).await.unwrap();
    let node = &cluster.nodes[1];
    let volume = cluster.volume;
    let hello = |epoch: u64| Hello {
        cluster: cluster.cluster,
        to: node.id,
        pool: node.pool_id,
        volume,
        replica: node.replica,
        incarnation: node.incarnation,
        sealed: Epoch(0),
        epoch: Epoch(epoch),
        instance: EngineInstance(Uuid::from_u128(7)),
        process: Process { node: NodeId(9), ..Process::default() },
        role: Role::Sealer,
    };
    // From another node over the wire; the read lease of the old engine runs out first (R3).
    let info = cluster.handle(0).seal(hello(2), Some(node.address)).await.unwrap();
    assert_eq!(info.epoch, Epoch(2));
    let late = client.write(0, 2, 4096).await;
    assert!(late.is_err(), "a write under the old epoch was acknowledged");
    let refused = cluster.handle(1).seal(hello(1), None).await;
    assert!(
        matches!(&refused, Err(data::DataError::Replica(WireError::Fenced { sealed })) if *sealed == Epoch(2)),
        "{refused:?}"
    );
}

/// Another node may have taken over the address. It must not report the replica as missing.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_for_another_node_is_refused() {
    let cluster = DataNodes::new(2).await;
    let zero = &cluster.nodes[0];
    let one = &cluster.nodes[1];
    let hello = Hello {
        cluster: cluster.cluster,
        to: zero.id,
        pool: zero.pool_id,
        volume: cluster.volume,
        replica: zero.replica,
        incarnation: zero.incarnation,
        sealed: Epoch(0),
        epoch: Epoch(1),
        instance: EngineInstance(Uuid::from_u128(7)),
        process: Process { node: NodeId(9), ..Process::default() },
        role: Role::Sealer,
    };
    let refused = cluster.handle(0).seal(hello, Some(one.address)).await;
    let expected = matches!(&refused, Err(data::DataError::Replica(WireError::Refused { .. })));
    assert!(expected, "{refused:?}");
}

/// Returns the next closed connection of a kernel device that node 0 reports within `limit`.
async fn next_dead_link(cluster: &mut DataNodes, limit: Duration) -> Option<(Epoch, usize)> {
    let events = &mut cluster.nodes[0].running.as_mut().unwrap().1;
    while let Ok(Some(event)) = timeout(limit, events.recv()).await {
        if let DataEvent::LinkDead { epoch, left, .. } = event {
            return Some((epoch, left));
        }
    }
    None
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_unexpected_close_of_a_kernel_connection_is_reported() {
    let mut cluster = DataNodes::new(1).await;
    let _client = cluster.attach(0, 3).await;
    let mut kernel_ends = Vec::new();
    for _ in 0..3 {
        let (kernel, server) = hostio::nbd::connection().unwrap();
        cluster.handle(0).attach_kernel_nbd(cluster.volume, server).await.unwrap();
        kernel_ends.push(kernel);
    }
    drop(kernel_ends.pop());
    assert_eq!(next_dead_link(&mut cluster, HANG_TIMEOUT).await, Some((Epoch(3), 2)));
    cluster.handle(0).expect_end(cluster.volume).await.unwrap();
    drop(kernel_ends);
    assert_eq!(next_dead_link(&mut cluster, Duration::from_millis(300)).await, None);
}

/// Lifting a limit releases the full queues of many clients at once: far more requests than a
/// replica accepts concurrently.
#[tokio::test(flavor = "multi_thread")]
async fn burst_from_many_clients_is_served_by_a_single_replica() {
    const CLIENTS: u64 = 60;
    const EACH: u64 = 100;
    let mut cluster = DataNodes::new(1).await;
    let client = cluster.attach(0, 1).await;
    client.write(0, 7, 4096).await.unwrap();
    let slow = Limits { iops: Some(1), ..Limits::default() };
    cluster.handle(0).set_limits(cluster.volume, slow);
    let socket = cluster.dir.path().join("nbd0-1");
    let mut readers = Vec::new();
    for _ in 0..CLIENTS {
        let mut stream = UnixStream::connect(&socket).unwrap();
        nbd::client::handshake(&mut stream, b"").unwrap();
        for cookie in 0..EACH {
            let mut read = [0; 28];
            read[..4].copy_from_slice(&0x2560_9513_u32.to_be_bytes());
            read[8..16].copy_from_slice(&cookie.to_be_bytes());
            read[24..].copy_from_slice(&4096_u32.to_be_bytes());
            stream.write_all(&read).unwrap();
        }
        readers.push(stream);
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.handle(0).set_limits(cluster.volume, Limits::default());
    let failed = tokio::task::spawn_blocking(move || {
        let answer = |stream: &mut UnixStream| {
            let mut head = [0; 16];
            stream.read_exact(&mut head).unwrap();
            let good = head[4..8] == [0; 4];
            if good {
                stream.read_exact(&mut [0; 4096]).unwrap();
            }
            good
        };
        let answers = readers
            .iter_mut()
            .flat_map(|stream| (0..EACH).map(|_| answer(stream)).collect::<Vec<_>>());
        answers.filter(|good| !good).count()
    });
    assert_eq!(failed.await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn listener_recovers_from_a_failed_accept() {
    let mut cluster = DataNodes::new(1).await;
    let _client = cluster.attach(0, 1).await;
    let path = cluster.dir.path().join("later");
    let socket = socket(AddressFamily::Unix, SockType::Stream, SockFlag::empty(), None).unwrap();
    bind(socket.as_raw_fd(), &UnixAddr::new(&path).unwrap()).unwrap();
    // accept fails on a socket that is not listening yet.
    let listener = UnixListener::from(socket.try_clone().unwrap());
    cluster.handle(0).attach_nbd(cluster.volume, listener).await.unwrap();
    tokio::time::sleep(Duration::from_millis(300)).await;
    listen(&socket, Backlog::new(1).unwrap()).unwrap();
    let client = Client::connect(&path, SIZE);
    client.write(0, 1, 4096).await.unwrap();
    drop(client);
    timeout(HANG_TIMEOUT, cluster.handle(0).detach_frontends(cluster.volume))
        .await
        .expect("the listener stops")
        .unwrap();
}
