//! Data threads of several nodes in one process, on real pools (files), loopback sockets and the
//! NBD front-end, without Raft: the test plays the control plane.
#![allow(clippy::unwrap_used, missing_docs)]

mod common;

use common::bed::{Bed, SIZE};
use common::nbd::Client;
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
    let mut bed = Bed::new(2).await;
    let client = bed.attach(0, 1).await;
    client.write(0, 0xa5, 4096).await.unwrap();
    client.write(5 << 20, 0x5a, 1 << 20).await.unwrap();
    assert_eq!(client.read(5 << 20, 1 << 20).await.unwrap(), vec![0x5a; 1 << 20]);
    assert_eq!(client.read(4096, 4096).await.unwrap(), vec![0; 4096]);
    let compared = bed.handle(0).compare(bed.volume).await.unwrap();
    assert_eq!((compared.replicas, compared.different, compared.bytes), (2, 0, SIZE));
    let [here, there] =
        [bed.handle(0).statistics().await, bed.handle(1).statistics().await].map(Result::unwrap);
    let (io, bytes) = (here.volumes[0].2, (1 << 20) + 4096);
    assert_eq!(
        (io.write.bytes, io.read.bytes, io.in_flight),
        (bytes, bytes, 0),
        "the client's only"
    );
    assert!(io.write.time > Duration::ZERO && there.disk.write.bytes >= bytes, "{io:?} {there:?}");
    drop(client);
    bed.handle(0).detach_frontends(bed.volume).await.unwrap();
    assert!(bed.handle(0).stop_engine(bed.volume).await.unwrap(), "a clean stop");
    // The other node sees the same, and the clean end costs no resync.
    let client = bed.attach(1, 2).await;
    assert_eq!(bed.isr.len(), 2);
    assert_eq!(client.read(0, 4096).await.unwrap(), vec![0xa5; 4096]);
}

/// The last answer of a session must get through on a connection of any age.
#[tokio::test(flavor = "multi_thread")]
async fn a_volume_that_was_idle_for_long_stops_clean() {
    let mut bed = Bed::new(2).await;
    let client = bed.attach(0, 1).await;
    client.write(0, 1, 4096).await.unwrap();
    // Longer than a connection may be silent before it has said whom it means.
    tokio::time::sleep(Duration::from_secs(6)).await;
    drop(client);
    bed.handle(0).detach_frontends(bed.volume).await.unwrap();
    assert!(bed.handle(0).stop_engine(bed.volume).await.unwrap(), "a clean stop");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_replica_leaves_and_comes_back_by_copying_what_differs() {
    let mut bed = Bed::new(2).await;
    let client = bed.attach(0, 1).await;
    client.write(0, 1, 4 << 20).await.unwrap();
    bed.halt(1);
    let writer = {
        let client = client.clone();
        tokio::spawn(async move { client.write(8 << 20, 2, 1 << 20).await })
    };
    assert!(matches!(bed.grant(0).await, DataEvent::ShrinkIsr { .. }));
    writer.await.unwrap().unwrap();
    assert_eq!(bed.isr, [bed.nodes[0].replica]);
    bed.run(1);
    assert!(matches!(bed.grant(0).await, DataEvent::GrowIsr { .. }));
    let compared = loop {
        match bed.handle(0).compare(bed.volume).await {
            Ok(result) if result.replicas == 2 => break result,
            _ => tokio::task::yield_now().await,
        }
    };
    assert_eq!(compared.different, 0);
    let status = bed.handle(0).engine_status(bed.volume).await.unwrap();
    let back = status.members.iter().find(|m| m.replica == bed.nodes[1].replica).unwrap();
    assert!(back.progress.copied >= 1 << 20, "{back:?}");
    assert!(back.progress.copied < SIZE / 2, "only what may differ: {back:?}");
    drop(client);
    bed.handle(0).detach_frontends(bed.volume).await.unwrap();
    assert!(bed.handle(0).stop_engine(bed.volume).await.unwrap(), "clean again after a resync");
}

/// Decision 47, with real stores and over the wire. Nothing tells when two sync points have gone by: a slow machine takes more rounds.
#[tokio::test(flavor = "multi_thread")]
async fn what_was_written_well_before_an_engine_died_is_not_compared() {
    let mut bed = Bed::new(2).await;
    let mut client = bed.attach(0, 1).await;
    for epoch in 2..6 {
        client.write(0, 1, 4 << 20).await.unwrap();
        tokio::time::sleep(Duration::from_secs(epoch - 1)).await;
        bed.handle(0).fail_engine(bed.volume);
        drop(client);
        bed.handle(0).detach_frontends(bed.volume).await.unwrap();
        assert!(!bed.handle(0).stop_engine(bed.volume).await.unwrap(), "no clean stop");
        client = bed.attach(0, epoch).await;
        let status = bed.handle(0).engine_status(bed.volume).await.unwrap();
        if bed.isr.len() == 2 && status.members.iter().all(|member| member.progress.total == 0) {
            return;
        }
    }
    panic!("the copies were compared each time");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sealed_epoch_fences_the_engine_before_it() {
    let mut bed = Bed::new(2).await;
    let client = bed.attach(0, 1).await;
    client.write(0, 1, 4096).await.unwrap();
    let (node, volume) = (&bed.nodes[1], bed.volume);
    let hello = |epoch: u64| Hello {
        cluster: bed.cluster,
        to: node.id,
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
    let info = bed.handle(0).seal(hello(2), Some(node.address)).await.unwrap();
    assert_eq!(info.epoch, Epoch(2));
    let late = client.write(0, 2, 4096).await;
    assert!(late.is_err(), "a write under the old epoch was acknowledged");
    let refused = bed.handle(1).seal(hello(1), None).await;
    assert!(
        matches!(&refused, Err(data::DataError::Replica(WireError::Fenced { sealed })) if *sealed == Epoch(2)),
        "{refused:?}"
    );
}

/// Another node may have got the address: that it has no such replica says nothing of the replica.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_for_another_node_is_refused() {
    let bed = Bed::new(2).await;
    let (zero, one) = (&bed.nodes[0], &bed.nodes[1]);
    let hello = Hello {
        cluster: bed.cluster,
        to: zero.id,
        volume: bed.volume,
        replica: zero.replica,
        incarnation: zero.incarnation,
        sealed: Epoch(0),
        epoch: Epoch(1),
        instance: EngineInstance(Uuid::from_u128(7)),
        process: Process { node: NodeId(9), ..Process::default() },
        role: Role::Sealer,
    };
    let refused = bed.handle(0).seal(hello, Some(one.address)).await;
    let expected = matches!(&refused, Err(data::DataError::Replica(WireError::Refused { .. })));
    assert!(expected, "{refused:?}");
}

/// What the data thread says of a kernel device until `until` has passed.
async fn links_lost(bed: &mut Bed, until: Duration) -> Vec<(Epoch, usize)> {
    let events = &mut bed.nodes[0].running.as_mut().unwrap().1;
    let mut lost = Vec::new();
    while let Ok(Some(event)) = timeout(until, events.recv()).await {
        if let DataEvent::LinkDead { epoch, left, .. } = event {
            lost.push((epoch, left));
        }
    }
    lost
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kernel_device_misses_a_connection_only_if_nobody_ends_it() {
    let mut bed = Bed::new(1).await;
    let _client = bed.attach(0, 3).await;
    let mut kernel_ends = Vec::new();
    for _ in 0..3 {
        let (kernel, server) = hostio::nbd::connection().unwrap();
        bed.handle(0).attach_kernel_nbd(bed.volume, server).await.unwrap();
        kernel_ends.push(kernel);
    }
    let moment = Duration::from_millis(300);
    drop(kernel_ends.pop());
    assert_eq!(links_lost(&mut bed, moment).await, [(Epoch(3), 2)]);
    bed.handle(0).expect_end(bed.volume).await.unwrap();
    drop(kernel_ends);
    assert_eq!(links_lost(&mut bed, moment).await, []);
}

/// Far more requests than a copy takes at a time, all at once: its clients' queues are full and a limit is
/// lifted.
#[tokio::test(flavor = "multi_thread")]
async fn full_queues_of_many_clients_are_served_by_the_only_copy() {
    const CLIENTS: u64 = 60;
    const EACH: u64 = 100;
    let mut bed = Bed::new(1).await;
    let client = bed.attach(0, 1).await;
    client.write(0, 7, 4096).await.unwrap();
    let slow = Limits { iops: Some(1), bandwidth: None };
    bed.handle(0).set_limits(bed.volume, slow);
    let socket = bed.dir.path().join("nbd0-1");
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
    bed.handle(0).set_limits(bed.volume, Limits::default());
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
async fn clients_are_accepted_again_after_that_failed_once() {
    let mut bed = Bed::new(1).await;
    let _client = bed.attach(0, 1).await;
    let path = bed.dir.path().join("later");
    let socket = socket(AddressFamily::Unix, SockType::Stream, SockFlag::empty(), None).unwrap();
    bind(socket.as_raw_fd(), &UnixAddr::new(&path).unwrap()).unwrap();
    // Nothing can be accepted from a socket that does not listen yet.
    let listener = UnixListener::from(socket.try_clone().unwrap());
    bed.handle(0).attach_nbd(bed.volume, listener).await.unwrap();
    tokio::time::sleep(Duration::from_millis(300)).await;
    listen(&socket, Backlog::new(1).unwrap()).unwrap();
    let client = Client::connect(&path, SIZE);
    client.write(0, 1, 4096).await.unwrap();
    drop(client);
    timeout(Duration::from_secs(20), bed.handle(0).detach_frontends(bed.volume))
        .await
        .expect("its end is waited for")
        .unwrap();
}
