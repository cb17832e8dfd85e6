//! Whoever reaches the ports of a node without being one of its cluster gets nothing, and disturbs nobody; and who is one of
//! it speaks for himself only.

use crate::bed::{Load, ask, greeting, hello, is_refused, is_told, of, outside, text};
use anyhow::{Result, ensure};
use client::api::peer_client::PeerClient;
use client::api::{HeartbeatRequest, RaftMessage, Volume};
use client::credentials::{Authority, Credentials, Holder, Registrar, connect, enrolment};
use e2e::{PATIENCE, TestLab, eventually, lab, scrape, volume};
use lab::daemons::REPLICATOR;
use metadata::Command;
use nix::sys::signal::Signal;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::Code;
use types::{ClusterId, EngineInstance, Epoch, NodeId};
use wire::{Frame, Hello, Reply, Role, WireError};

/// Connections that say nothing, on each port: more than any of them has room for.
const SILENT: usize = 1100;
/// What they may add to a replicator's memory, in KiB.
const GROWTH: u64 = 512 << 10;

/// What the copy of `volume` on node 1 answers to somebody who says that he is `node`.
fn knock(
    lab: &TestLab,
    volume: &Volume,
    credentials: Option<Credentials>,
    node: u64,
) -> Result<Reply> {
    answer(lab, credentials, hello(lab, volume, node)?)
}

/// What node 1 answers to `hello` and a seal.
fn answer(lab: &TestLab, credentials: Option<Credentials>, hello: Hello) -> Result<Reply> {
    let said = greeting(hello);
    let address = lab.layout.data_address(1);
    let talk = async move {
        let mut stream = connect(credentials.as_ref(), address, Some(NodeId(1))).await?;
        stream.write_all(&said).await?;
        let mut answer = wire::Decoder::default();
        loop {
            let wire::Receive { mut buf, start } = answer.receive();
            let bytes = stream.read(&mut buf.as_mut_slice()[start..]).await?;
            answer.received(buf, bytes);
            if let Some(Frame::Reply { reply, .. }) = answer.next_frame()? {
                return Ok(reply);
            }
            ensure!(bytes > 0, "it hung up without a word");
        }
    };
    outside(lab, async move || Ok(talk.await))
}

/// The metrics, for somebody with these credentials.
fn metrics(lab: &TestLab, pem: &str) -> Result<String> {
    let file = lab.layout.dir.join("shown.pem");
    std::fs::write(&file, pem)?;
    scrape(lab, "https", Some(&file))
}

/// Whether the handshake succeeded, and HTTP refused.
fn is_forbidden(error: &anyhow::Error) -> bool {
    error.to_string().contains("error: 403")
}

fn blames_certificate(reply: &Reply) -> bool {
    matches!(reply, Reply::Failed(WireError::Refused { reason }) if reason.contains("certificate"))
}

fn is_not_granted(reply: &Reply) -> bool {
    matches!(reply, Reply::Failed(WireError::Refused { reason }) if reason.contains("not granted"))
}

/// The most that the replicator of node 1 has had, in KiB.
fn peak_memory(lab: &TestLab) -> u64 {
    let status = text(format!("/proc/{}/status", lab.processes(1, REPLICATOR).unwrap()[0].pid));
    status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_get_nothing_and_volumes_go_on() {
    hostio::process::raise_nofile().unwrap();
    let lab = lab(3).await.unwrap();
    let registrar = Registrar::at(&lab.layout.authority());
    let (ours, cluster) = (registrar.authority().unwrap(), lab.cluster.parse().unwrap());
    let two = Holder::Node(NodeId(2));
    let ended = registrar.authority().unwrap().lasting(Duration::ZERO).issue(cluster, two).unwrap();
    // It is valid in its last second.
    let over = tokio::time::sleep(Duration::from_secs(1));
    // He trusts the nodes, so that it is they who have to say no.
    let trust = &ended[ended.rfind("-----BEGIN").unwrap()..];
    let forged = Authority::new(cluster).unwrap().issue(cluster, two).unwrap() + trust;
    let foreign = ours.issue(ClusterId::default(), two).unwrap();
    let load = Load::start(&lab, [1, 2]).await;
    let idle = volume(&lab, "idle", 16 << 20).await.unwrap();
    over.await;
    for (who, pem) in [
        ("plain", None),
        ("forged", Some(&forged)),
        ("foreign", Some(&foreign)),
        ("ended", Some(&ended)),
    ] {
        let credentials = pem.map(|pem| of(pem));
        assert!(is_refused(&lab, 1, credentials.clone()), "{who}");
        assert!(knock(&lab, &idle, credentials, 2).is_err(), "{who}");
        assert!(
            pem.is_none_or(|pem| metrics(&lab, pem).is_err_and(|error| !is_forbidden(&error))),
            "{who}"
        );
    }
    is_told(&lab, "connection_refused", "TLS").await;
    is_told(&lab, "connection_refused", "the control port refused").await;
    assert!(scrape(&lab, "http", None).is_err() && scrape(&lab, "https", None).is_err());

    let before = peak_memory(&lab);
    let ports = [
        registrar.settings().unwrap().address,
        lab.layout.control_address(1),
        lab.layout.data_address(1),
    ];
    let (member, person) =
        (of(&text(lab.layout.credentials(2))), lab.layout.administrator_credentials());
    let client = ask(Some(member.clone()), ports[1]);
    let silent = outside(&lab, async move || {
        let flood = |address| {
            // The beginning of a handshake, and nothing more; then nothing at all.
            let mut half = TcpStream::connect(address)?;
            half.write_all(&[0x16, 3, 1, 2, 0, 1])?;
            (0..SILENT)
                .map(|_| TcpStream::connect(address))
                .chain([Ok(half)])
                .collect::<Result<Vec<_>, _>>()
        };
        let mut silent = Vec::new();
        for flooding in ports.map(|address| tokio::task::spawn_blocking(move || flood(address))) {
            silent.extend(flooding.await??);
        }
        eventually("a renewal", async || Ok(enrolment::refresh(&person).await.is_ok())).await?;
        client.get_node().await?;
        Ok(silent)
    });
    assert!(
        !blames_certificate(&knock(&lab, &idle, Some(member), 2).unwrap()),
        "a node gets in meanwhile"
    );
    load.goes_on(&lab).await;
    // A kernel whose backlog was full has forgotten some, and says so only when it hears of them.
    silent.iter().for_each(|mut stream| drop(stream.write(&[0x16])));
    for mut stream in silent {
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let ended = stream.read(&mut [0]).map_err(|error| error.kind());
        assert!(
            matches!(ended, Ok(0) | Err(ErrorKind::ConnectionReset)),
            "who says nothing is sent away without a word: {ended:?}"
        );
    }
    let grown = peak_memory(&lab).saturating_sub(before);
    println!("the replicator grew by {} MiB", grown >> 10);
    assert!(grown < GROWTH);
    load.end(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_has_a_certificate_speaks_for_himself_and_does_his_part_until_he_is_removed() {
    let lab = lab(3).await.unwrap();
    let guarded = volume(&lab, "guarded", 16 << 20).await.unwrap();
    let spare =
        (2..=3).find(|node| guarded.replicas.iter().all(|copy| copy.node != *node)).unwrap();
    let authority = Registrar::at(&lab.layout.authority()).authority().unwrap();
    // x: may look, delete a volume, remove a node, detach, attach, report for node 1; and whether he may read metrics.
    let rights = [
        (Holder::Node(NodeId(spare)), "xxxx--", false),
        (Holder::Administrator, "xxxx--", true),
        (Holder::Controller, "xx----", false),
        (Holder::Failover, "x-x---", false),
        (Holder::Observer, "x-----", true),
        (Holder::Scraper, "------", true),
    ];
    let pems =
        rights.map(|(holder, ..)| authority.issue(lab.cluster.parse().unwrap(), holder).unwrap());
    for (pem, (holder, _, reads)) in pems.iter().zip(rights) {
        let as_wanted = async || {
            Ok(metrics(&lab, pem).map_or_else(|error| is_forbidden(&error) && !reads, |_| reads))
        };
        eventually(&format!("metrics for {holder}: {reads}"), as_wanted).await.unwrap();
    }
    is_told(&lab, "action", "asked for metrics, and was refused").await;
    let all = pems.map(|pem| Some(of(&pem)));
    let clients = all.clone().map(|credentials| ask(credentials, lab.layout.control_address(1)));
    let (cluster, id) = (lab.cluster.clone(), guarded.volume_id.clone());
    let denied = |error: Option<client::Error>| {
        error.is_some_and(|error| error.code() == Code::PermissionDenied)
    };
    outside(&lab, async move || {
        let nothing = types::VolumeId::default().to_string();
        for (client, (holder, wanted, _)) in clients.iter().zip(rights) {
            let another =
                HeartbeatRequest { node: 1, cluster_id: cluster.clone(), ..Default::default() };
            let errors = [
                client.get_cluster().await.err(),
                client.delete_volume(&nothing).await.err(),
                client.remove_node(99).await.err(),
                client.detach_volume(&id).await.err(),
                client.attach_volume(&id, "").await.err(),
                client.heartbeat(another).await.err(),
            ];
            let cells = errors.map(|error| if denied(error) { '-' } else { 'x' });
            assert_eq!(String::from_iter(cells), wanted, "{holder}");
        }
        Ok(())
    });
    is_told(&lab, "call_refused", "may not call").await;
    for credentials in &all {
        assert!(blames_certificate(&knock(&lab, &guarded, credentials.clone(), 1).unwrap()));
    }
    is_told(&lab, "connection_refused", "certificate is not that of").await;

    let [node, ..] = all;
    let gets_in = || {
        knock(&lab, &guarded, node.clone(), spare).is_ok_and(|reply| !blames_certificate(&reply))
    };
    assert!(gets_in());
    cannot_play_node_1(&lab, node.clone(), spare).await;
    let removed = async || Ok(lab.client(1)?.remove_node(spare).await.is_ok());
    eventually("its removal", removed).await.unwrap();
    eventually("the refusal of a removed node", async || Ok(!gets_in())).await.unwrap();
    assert!(is_refused(&lab, 1, node));
}

/// Node `own` neither seals, proposes nor votes in another name, or as the leader.
async fn cannot_play_node_1(lab: &TestLab, credentials: Option<Credentials>, own: u64) {
    let held = volume(lab, "held", 16 << 20).await.unwrap();
    let engine = lab.local_client(1).unwrap();
    let epoch = Epoch(engine.attach_volume(&held.volume_id, "nbd").await.unwrap().epoch);
    let (volume, instance) = (held.volume_id.parse().unwrap(), EngineInstance::default());
    let replica =
        held.replicas.iter().find(|copy| copy.node != own).unwrap().replica_id.parse().unwrap();
    for role in [Role::Engine, Role::Sealer] {
        let claim = Hello { epoch, role, ..hello(lab, &held, own).unwrap() };
        assert!(is_not_granted(&answer(lab, credentials.clone(), claim).unwrap()), "{role:?}");
    }
    is_told(lab, "connection_refused", "was not granted").await;
    let commands = [
        (Command::NodeLost { node: NodeId(1) }, true),
        (Command::Fence { volume, expected_epoch: epoch }, true),
        (Command::FenceSealed { volume, epoch, replica }, true),
        (Command::Filled { volume, epoch: epoch.next() }, true),
        (
            Command::BeginAttach {
                volume,
                node: NodeId(1),
                instance,
                expected_epoch: epoch,
                internal: false,
            },
            true,
        ),
        (Command::Detach { volume, epoch, instance, clean: false }, true),
        (Command::ReplicaReady { replica }, true),
        // As a former holder does, who must be told that he is one.
        (Command::Detach { volume, epoch: Epoch(0), instance, clean: false }, false),
    ];
    let (address, cluster) = (lab.layout.control_address(1), lab.cluster.clone());
    outside(lab, async move || {
        let client = ask(credentials.clone(), address);
        for (command, denied) in commands {
            let code =
                client.propose(metadata::encode(&command)?).await.err().map(|error| error.code());
            assert_eq!(code, denied.then_some(Code::PermissionDenied), "{command:?}");
        }
        let mut peer =
            PeerClient::new(client::Endpoint::Tcp(address).channel(credentials.as_ref()));
        for inside in [own, 1] {
            // Nothing but its sender (field 3): it is for nobody.
            let message = RaftMessage {
                from: own,
                message: vec![3 << 3, inside.try_into()?],
                ..RaftMessage::default()
            };
            let mut request = tonic::Request::new(tokio_stream::once(message));
            request.metadata_mut().insert(client::CLUSTER, cluster.parse()?);
            let denied = peer
                .raft(request)
                .await
                .is_err_and(|status| status.code() == Code::PermissionDenied);
            assert_eq!(denied, inside != own);
        }
        Ok(())
    });
    engine.detach_volume(&held.volume_id).await.unwrap();
    lab.client(1).unwrap().delete_volume(&held.volume_id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_asks_raft_about_an_epoch_that_it_does_not_know_but_does_not_depend_on_it() {
    let lab = lab(3).await.unwrap();
    let idle = volume(&lab, "idle", 16 << 20).await.unwrap();
    let claim = async || {
        // Not the leader, who is believed.
        let node = if lab.local_client(1)?.get_node().await?.leader == 2 { 3 } else { 2 };
        let hello = Hello { epoch: Epoch(9), role: Role::Sealer, ..hello(&lab, &idle, node)? };
        answer(&lab, Some(of(&text(lab.layout.credentials(node)))), hello)
    };
    // On a busy machine Raft may be slower than a copy waits.
    eventually("a refusal", async || Ok(is_not_granted(&claim().await?))).await.unwrap();
    for node in [2, 3] {
        lab.signal(node, REPLICATOR, Signal::SIGSTOP, None).unwrap();
    }
    let reply = claim().await.unwrap();
    assert!(matches!(reply, Reply::Sealed(_)), "{reply:?}");
}
