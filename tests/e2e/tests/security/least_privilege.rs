//! A node is no administrator, by whichever way it asks. An administrator is named, and only for a while.

use super::access_control::{answer, is_not_granted};
use super::fixture::{
    hello, in_hub, parse_credentials, tcp_client, wait_for_event, wait_until_finalized,
};
use client::api::control_client::ControlClient;
use client::api::{AddNodeRequest, CreateVolumeRequest, EventKind, GetNodeRequest, Volume};
use client::credentials::{Credentials, Registrar, Subject, Terms, mandate};
use client::{Client, Endpoint};
use e2e::{TestLab, eventually, lab};
use metadata::Command;
use std::fmt::Debug;
use std::time::Duration;
use tonic::Code;
use types::{NodeId, SnapshotId};
use wire::{Hello, Role};

fn certify(lab: &TestLab, subject: Subject, name: &str, lifetime: Option<Duration>) -> Credentials {
    let terms = Terms { name: Some(name.into()), lifetime };
    let ca = Registrar::at(&lab.layout.ca()).ca().unwrap();
    parse_credentials(&ca.issue_with(lab.cluster.parse().unwrap(), subject, &terms).unwrap())
}

fn node_credentials(lab: &TestLab, node: u64) -> Option<Credentials> {
    Some(certify(lab, Subject::Node(NodeId(node)), &format!("n{node}"), None))
}

#[track_caller]
fn assert_denied<T: Debug>(result: Result<T, client::Error>, words: &str) {
    let error = result.unwrap_err();
    assert!(error.code() == Code::PermissionDenied && error.message().contains(words), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_current_administrator_administers() {
    let lab = lab(3).await.unwrap();
    wait_until_finalized(&lab).await;
    let request = CreateVolumeRequest {
        name: "db".into(),
        size_bytes: 16 << 20,
        repl: 1,
        preferred_nodes: vec![1],
        ..CreateVolumeRequest::default()
    };
    let volume = lab.client(1).unwrap().create_volume(request).await.unwrap();
    let event = "lab (an administrator) called CreateVolume for volume db";
    wait_for_event(&lab, EventKind::Action, event).await;

    root_on_a_node_is_refused(&lab, &volume);
    a_follower_cannot_act_as_the_leader(&lab, &volume).await;
    a_proposal_needs_an_administrators_mandate(&lab, &volume);
    wait_for_event(&lab, EventKind::Action, "node n2 reports: ada did it").await;
    a_new_node_may_only_join(&lab, &volume);
    an_open_connection_ends_with_its_certificate(&lab).await;
}

/// On each node, so also on the leader: through the socket, and with the certificate at its own daemon.
fn root_on_a_node_is_refused(lab: &TestLab, volume: &Volume) {
    let mut clients = Vec::new();
    for node in 1..=3 {
        clients.push(Client::of(vec![Endpoint::Unix(lab.layout.control_socket(node))]));
        clients.push(tcp_client(node_credentials(lab, node), lab.layout.control_address(node)));
    }
    let id = volume.volume_id.clone();
    in_hub(lab, async move || {
        for client in clients {
            client.get_node().await?;
            client.detach_volume(&id).await?;
            assert_denied(client.delete_volume(&id).await, "may not call");
            assert_denied(client.export_image(&Default::default()).await, "may not call");
            assert_denied(client.recover_cluster(Default::default()).await, "may not call");
        }
        Ok(())
    });
}

async fn a_follower_cannot_act_as_the_leader(lab: &TestLab, volume: &Volume) {
    let is_refused = async || {
        let follower = if lab.local_client(1)?.get_node().await?.leader == 2 { 3 } else { 2 };
        let credentials = node_credentials(lab, follower);
        let reading = answer(lab, credentials.clone(), hello(lab, volume, follower)?)?;
        let client = tcp_client(credentials, lab.layout.control_address(1));
        let id = volume.volume_id.clone();
        let assigning = in_hub(lab, async move || Ok(client.rebuild_offline(&id).await));
        Ok(is_not_granted(&reading)
            && assigning.is_err_and(|error| error.code() == Code::PermissionDenied))
    };
    // The node may be elected in between.
    eventually("the refusal of a follower", is_refused).await.unwrap();
}

fn a_proposal_needs_an_administrators_mandate(lab: &TestLab, volume: &Volume) {
    let volume = volume.volume_id.parse().unwrap();
    let snapshot = SnapshotId::default();
    let node = tcp_client(node_credentials(lab, 2), lab.layout.control_address(1));
    let mandated = |subject, statement: String| {
        let signer = certify(lab, subject, "ada", None).current().unwrap();
        node.with_mandate(mandate::sign(&signer, &statement).unwrap().parse().ok())
    };
    let valid = mandated(Subject::Administrator, client::mandate::deletion(snapshot));
    let invalid = [
        node.clone(),
        mandated(Subject::Administrator, client::mandate::adoption(snapshot)),
        mandated(Subject::Node(NodeId(2)), client::mandate::deletion(snapshot)),
    ];
    in_hub(lab, async move || {
        let delete_orphan = metadata::encode(&Command::DeleteOrphanSnapshot { volume, snapshot })?;
        for client in invalid {
            assert_denied(client.propose(delete_orphan.clone()).await, "valid mandate");
        }
        valid.propose(delete_orphan).await?;
        let delete = Command::DeleteVolume { volume, only_if_incomplete: false };
        assert_denied(valid.propose(metadata::encode(&delete)?).await, "act for an administrator");
        assert_denied(node.finalize_upgrade(u32::MAX, true).await, "may not call");
        let claim = Command::RecordAction { volume: None, message: "ada did it".into() };
        node.propose(metadata::encode(&claim)?).await?;
        Ok(())
    });
}

fn a_new_node_may_only_join(lab: &TestLab, volume: &Volume) {
    for role in [Role::Reader, Role::Engine, Role::Sealer] {
        let claim = Hello { role, ..hello(lab, volume, 9).unwrap() };
        assert!(is_not_granted(&answer(lab, node_credentials(lab, 9), claim).unwrap()), "{role:?}");
    }
    let clients =
        [1, 2, 3].map(|at| tcp_client(node_credentials(lab, 9), lab.layout.control_address(at)));
    let second_id = certify(lab, Subject::Node(NodeId(8)), "n2", None);
    let second_id = tcp_client(Some(second_id), lab.layout.control_address(1));
    in_hub(lab, async move || {
        for client in &clients {
            // A follower refuses only while a leader answers.
            let is_refused = async || {
                Ok(client
                    .get_inventory()
                    .await
                    .is_err_and(|error| error.message().contains("not a member")))
            };
            eventually("the refusal of a node that has not joined", is_refused).await?;
        }
        let [client, ..] = clients;
        let join = |node, name: &str| AddNodeRequest {
            node,
            name: name.into(),
            control_address: "127.0.0.1:1".into(),
        };
        assert!(client.get_cluster().await?.volumes.is_empty());
        assert_denied(client.add_node(join(7, "n9")).await, "add another node");
        assert_denied(second_id.add_node(join(8, "n8")).await, "may not use the name");
        assert_eq!(
            second_id.add_node(join(8, "n2")).await.unwrap_err().code(),
            Code::AlreadyExists
        );
        client.add_node(join(9, "n9")).await?;
        assert_eq!(client.get_cluster().await?.volumes.len(), 1);
        Ok(())
    });
}

async fn an_open_connection_ends_with_its_certificate(lab: &TestLab) {
    let socket = Endpoint::Unix(lab.layout.control_socket(1));
    let is_refused_later = async || {
        let brief = certify(lab, Subject::Administrator, "ada", Some(Duration::from_secs(2)));
        let mut connection = ControlClient::new(socket.channel(Some(&brief)));
        if connection.get_node(GetNodeRequest {}).await.is_err() {
            return Ok(false);
        }
        let expires_at = brief.current().unwrap().expires_at();
        while expires_at.elapsed().is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let late = connection.get_node(GetNodeRequest {}).await;
        Ok(late.unwrap_err().code() == Code::Unauthenticated)
    };
    // On a busy machine the certificate may expire before its first call.
    eventually("the refusal of an expired certificate", is_refused_later).await.unwrap();
}
