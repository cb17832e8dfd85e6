//! An unauthenticated peer gets no access and cannot disturb the cluster. An authenticated peer can
//! act only under its own identity and role.

use super::fixture::{
    Load, greeting, hello, in_hub, is_refused, parse_credentials, tcp_client, text, wait_for_event,
    wait_until_finalized,
};
use anyhow::{Result, ensure};
use client::api::peer_client::PeerClient;
use client::api::{EventKind, HeartbeatRequest, RaftMessage, Volume};
use client::credentials::{
    CertificateAuthority, Credentials, Registrar, Subject, connect, enrolment,
};
use e2e::{TIMEOUT, TestLab, eventually, lab, scrape, volume};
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

/// Idle connections opened to each port. This exceeds every connection limit.
const SILENT: usize = 1100;
/// How much memory they may add to a replicator, in KiB.
const GROWTH: u64 = 512 << 10;

/// The reply of the replica of `volume` on node 1 to a client that claims to be `node`.
fn open_replica(
    lab: &TestLab,
    volume: &Volume,
    credentials: Option<Credentials>,
    node: u64,
) -> Result<Reply> {
    answer(lab, credentials, hello(lab, volume, node)?)
}

/// The reply of node 1 to `hello` followed by a seal request.
pub fn answer(lab: &TestLab, credentials: Option<Credentials>, hello: Hello) -> Result<Reply> {
    let output = greeting(hello);
    let address = lab.layout.data_address(1);
    let talk = async move {
        let mut stream = connect(credentials.as_ref(), address, Some(NodeId(1))).await?;
        stream.write_all(&output).await?;
        let mut answer = wire::Decoder::default();
        loop {
            let wire::Receive { mut buf, start } = answer.receive();
            let bytes = stream.read(&mut buf.as_mut_slice()[start..]).await?;
            answer.received(buf, bytes);
            if let Some(Frame::Reply { reply, .. }) = answer.next_frame()? {
                return Ok(reply);
            }
            ensure!(bytes > 0, "the connection was closed without a reply");
        }
    };
    in_hub(lab, async move || Ok(talk.await))
}

/// Scrapes the metrics with these credentials.
fn metrics(lab: &TestLab, pem: &str) -> Result<String> {
    let file = lab.layout.dir.join("shown.pem");
    std::fs::write(&file, pem)?;
    scrape(lab, "https", Some(&file))
}

/// Whether the TLS handshake succeeded and the server returned 403.
fn is_forbidden(error: &anyhow::Error) -> bool {
    error.to_string().contains("error: 403")
}

fn blames_certificate(reply: &Reply) -> bool {
    matches!(reply, Reply::Failed(WireError::Refused { reason }) if reason.contains("certificate"))
}

pub fn is_not_granted(reply: &Reply) -> bool {
    matches!(reply, Reply::Failed(WireError::Refused { reason }) if reason.contains("not granted"))
}

/// Peak resident memory of node 1's replicator, in KiB.
fn peak_memory(lab: &TestLab) -> u64 {
    let status = text(format!("/proc/{}/status", lab.processes(1, REPLICATOR).unwrap()[0].pid));
    status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthenticated_peers_are_rejected_and_io_continues() {
    hostio::process::raise_nofile().unwrap();
    let lab = lab(3).await.unwrap();
    let registrar = Registrar::at(&lab.layout.ca());
    let ours = registrar.ca().unwrap();
    let cluster = lab.cluster.parse().unwrap();
    let two = Subject::Node(NodeId(2));
    let ended = registrar.ca().unwrap().with_lifetime(Duration::ZERO).issue(cluster, two).unwrap();
    // The certificate is still valid during its last second.
    let over = tokio::time::sleep(Duration::from_secs(1));
    // The forged client trusts the real CA, so that the rejection has to come from the nodes.
    let trust = &ended[ended.rfind("-----BEGIN").unwrap()..];
    let forged = CertificateAuthority::new(cluster).unwrap().issue(cluster, two).unwrap() + trust;
    let foreign = ours.issue(ClusterId::default(), two).unwrap();
    let load = Load::start(&lab, [1, 2]).await;
    let idle = volume(&lab, "idle", 16 << 20).await.unwrap();
    over.await;
    for (case, pem) in [
        ("plain", None),
        ("forged", Some(&forged)),
        ("foreign", Some(&foreign)),
        ("ended", Some(&ended)),
    ] {
        let credentials = pem.map(|pem| parse_credentials(pem));
        assert!(is_refused(&lab, 1, credentials.clone()), "{case}");
        assert!(open_replica(&lab, &idle, credentials, 2).is_err(), "{case}");
        assert!(
            pem.is_none_or(|pem| metrics(&lab, pem).is_err_and(|error| !is_forbidden(&error))),
            "{case}"
        );
    }
    wait_for_event(&lab, EventKind::ConnectionRefused, "TLS").await;
    wait_for_event(&lab, EventKind::ConnectionRefused, "the control port refused").await;
    assert!(scrape(&lab, "http", None).is_err() && scrape(&lab, "https", None).is_err());

    let before = peak_memory(&lab);
    let ports = [
        registrar.settings().unwrap().address,
        lab.layout.control_address(1),
        lab.layout.data_address(1),
    ];
    let member = parse_credentials(&text(lab.layout.credentials(2)));
    let admin = lab.layout.administrator_credentials();
    let client = tcp_client(Some(member.clone()), ports[1]);
    let silent = in_hub(&lab, async move || {
        let flood = |address| {
            // One connection sends the start of a handshake, and the others send nothing.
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
        eventually("a renewal", async || Ok(enrolment::refresh(&admin).await.is_ok())).await?;
        client.get_node().await?;
        Ok(silent)
    });
    assert!(
        !blames_certificate(&open_replica(&lab, &idle, Some(member), 2).unwrap()),
        "a node can connect during the flood"
    );
    load.wait_for_progress(&lab).await;
    // With a full backlog the kernel dropped some connections. It resets them only when they send.
    silent.iter().for_each(|mut stream| drop(stream.write(&[0x16])));
    for mut stream in silent {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let ended = stream.read(&mut [0]).map_err(|error| error.kind());
        assert!(
            matches!(ended, Ok(0) | Err(ErrorKind::ConnectionReset)),
            "an idle connection must be closed without a reply: {ended:?}"
        );
    }
    let grown = peak_memory(&lab).saturating_sub(before);
    println!("the replicator grew by {} MiB", grown >> 10);
    assert!(grown < GROWTH);
    load.end(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_grants_only_its_role_until_the_node_is_removed() {
    let lab = lab(3).await.unwrap();
    wait_until_finalized(&lab).await;
    let guarded = volume(&lab, "guarded", 16 << 20).await.unwrap();
    let spare =
        (2..=3).find(|node| guarded.replicas.iter().all(|replica| replica.node != *node)).unwrap();
    let ca = Registrar::at(&lab.layout.ca()).ca().unwrap();
    // The columns are: read, delete a volume, remove a node, detach, attach, send node 1's
    // heartbeat (x = allowed). The flag says whether the subject may read metrics.
    let rights = [
        (Subject::Node(NodeId(spare)), "x-----", false),
        (Subject::Administrator, "xxxxx-", true),
        (Subject::Controller, "xx----", false),
        (Subject::Failover, "x-x---", false),
        (Subject::Observer, "x-----", true),
        (Subject::Operator, "x-----", false),
        (Subject::Web, "x-----", false),
        (Subject::Scraper, "------", true),
    ];
    let pems = rights.map(|(subject, ..)| ca.issue(lab.cluster.parse().unwrap(), subject).unwrap());
    for (pem, (subject, _, reads)) in pems.iter().zip(rights) {
        let as_wanted = async || {
            Ok(metrics(&lab, pem).map_or_else(|error| is_forbidden(&error) && !reads, |_| reads))
        };
        eventually(&format!("metrics for {subject}: {reads}"), as_wanted).await.unwrap();
    }
    wait_for_event(&lab, EventKind::Action, "was denied access to the metrics").await;
    let all = pems.map(|pem| Some(parse_credentials(&pem)));
    let clients =
        all.clone().map(|credentials| tcp_client(credentials, lab.layout.control_address(1)));
    let cluster = lab.cluster.clone();
    let id = guarded.volume_id.clone();
    let denied = |error: Option<client::Error>| {
        error.is_some_and(|error| error.code() == Code::PermissionDenied)
    };
    in_hub(&lab, async move || {
        let nothing = types::VolumeId::default().to_string();
        for (client, (subject, wanted, _)) in clients.iter().zip(rights) {
            let another =
                HeartbeatRequest { node: 1, cluster_id: cluster.clone(), ..Default::default() };
            let errors = [
                client.get_cluster().await.err(),
                client.delete_volume(&nothing).await.err(),
                client.remove_node(99).await.err(),
                client.detach_volume(&id).await.err(),
                client.attach_volume(&nothing, "").await.err(),
                client.heartbeat(another).await.err(),
            ];
            let cells = errors.map(|error| if denied(error) { '-' } else { 'x' });
            assert_eq!(String::from_iter(cells), wanted, "{subject}");
        }
        Ok(())
    });
    wait_for_event(&lab, EventKind::CallRefused, "may not call").await;
    for credentials in &all {
        assert!(blames_certificate(&open_replica(&lab, &guarded, credentials.clone(), 1).unwrap()));
    }
    wait_for_event(&lab, EventKind::ConnectionRefused, "certificate is not that of").await;

    let [node, ..] = all;
    let gets_in = || {
        open_replica(&lab, &guarded, node.clone(), spare)
            .is_ok_and(|reply| !blames_certificate(&reply))
    };
    assert!(gets_in());
    cannot_impersonate_node_1(&lab, node.clone(), spare).await;
    let removed = async || Ok(lab.client(1)?.remove_node(spare).await.is_ok());
    eventually("its removal", removed).await.unwrap();
    eventually("the refusal of a removed node", async || Ok(!gets_in())).await.unwrap();
    assert!(is_refused(&lab, 1, node));
}

/// Node `own` cannot seal, propose or vote as another node or as the leader.
async fn cannot_impersonate_node_1(lab: &TestLab, credentials: Option<Credentials>, own: u64) {
    let held = volume(lab, "held", 16 << 20).await.unwrap();
    let engine = lab.local_client(1).unwrap();
    let epoch = Epoch(engine.attach_volume(&held.volume_id, "nbd").await.unwrap().epoch);
    let volume = held.volume_id.parse().unwrap();
    let instance = EngineInstance::default();
    let replica = held
        .replicas
        .iter()
        .find(|replica| replica.node != own)
        .unwrap()
        .replica_id
        .parse()
        .unwrap();
    for role in [Role::Engine, Role::Sealer] {
        let claim = Hello { epoch, role, ..hello(lab, &held, own).unwrap() };
        assert!(is_not_granted(&answer(lab, credentials.clone(), claim).unwrap()), "{role:?}");
    }
    wait_for_event(lab, EventKind::ConnectionRefused, "was not granted").await;
    let commands = [
        (Command::NodeDown { node: NodeId(1) }, true),
        // Any node may ask, but Raft refuses to fence a node that is up.
        (Command::Fence { volume, expected_epoch: epoch }, false),
        (Command::FenceSealed { volume, epoch, replica }, true),
        (Command::Populated { volume, epoch: epoch.next() }, true),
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
        // A formerly attached node may send this, so that it learns that it is detached.
        (Command::Detach { volume, epoch: Epoch(0), instance, clean: false }, false),
    ];
    let address = lab.layout.control_address(1);
    let cluster = lab.cluster.clone();
    in_hub(lab, async move || {
        let client = tcp_client(credentials.clone(), address);
        for (command, denied) in commands {
            let code =
                client.propose(metadata::encode(&command)?).await.err().map(|error| error.code());
            assert_eq!(code, denied.then_some(Code::PermissionDenied), "{command:?}");
        }
        let mut peer =
            PeerClient::new(client::Endpoint::Tcp(address).channel(credentials.as_ref()));
        for inside in [own, 1] {
            // The message contains only its sender (field 3), and has no recipient.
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
async fn replica_verifies_unknown_epoch_with_raft_if_raft_is_available() {
    let lab = lab(3).await.unwrap();
    let idle = volume(&lab, "idle", 16 << 20).await.unwrap();
    let claim = async || {
        // Do not use the leader, whose epochs are trusted.
        let node = if lab.local_client(1)?.get_node().await?.leader == 2 { 3 } else { 2 };
        let hello = Hello { epoch: Epoch(9), role: Role::Sealer, ..hello(&lab, &idle, node)? };
        answer(&lab, Some(parse_credentials(&text(lab.layout.credentials(node)))), hello)
    };
    // On a busy machine Raft may answer after the replica's timeout.
    eventually("a refusal", async || Ok(is_not_granted(&claim().await?))).await.unwrap();
    for node in [2, 3] {
        lab.signal(node, REPLICATOR, Signal::SIGSTOP, None).unwrap();
    }
    let reply = claim().await.unwrap();
    assert!(matches!(reply, Reply::Sealed(_)), "{reply:?}");
}
