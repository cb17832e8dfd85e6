//! A healthy cluster, and ways for tests to break it.

use crate::kubernetes::{Object, reduce};
use crate::observation::Observation;
use client::api::{
    Attachment, BrokenPath, GetNodeResponse, Node, NodeState, PathFault, Pool, RaftRole, Replica,
    ReplicaState, ReplicaStatus, Share, ShareClient, Volume, VolumeState,
};

/// What a diagnosis gets of the objects that the API server sends. Holdfast runs in `holdfast-system`.
pub fn as_gathered(objects: &[serde_json::Value]) -> Vec<Object> {
    let decode =
        |json: &serde_json::Value| serde_json::from_value(json.clone()).expect("an object");
    objects.iter().filter_map(|json| reduce(decode(json), Some("holdfast-system"))).collect()
}

/// Three voters. Volume "v" of claim shop/data-pg-0 is attached to n1, with replicas on n1 and n2.
pub fn healthy() -> Observation {
    let mut seen = Observation::default();
    for node in 1..=3 {
        let name = format!("n{node}");
        let state = NodeState::Up.into();
        let raft_role = RaftRole::Voter.into();
        let replica_count = u64::from(node < 3);
        seen.cluster.nodes.push(Node {
            node,
            name,
            state,
            raft_role,
            replica_count,
            ..Node::default()
        });
        let report = GetNodeResponse {
            node,
            ready: true,
            frontend: "fuse-loop".into(),
            pools: vec![Pool {
                pool_id: format!("p{node}"),
                bytes: 100 << 30,
                free_bytes: 60 << 30,
                reserve_bytes: 5 << 30,
                ..Pool::default()
            }],
            pool_bytes: 100 << 30,
            pool_free_bytes: 60 << 30,
            pool_reserve_bytes: 5 << 30,
            ..GetNodeResponse::default()
        };
        seen.reports.insert(node, Ok(report));
    }
    let replica = |node| Replica {
        node,
        node_name: format!("n{node}"),
        pool_id: format!("p{node}"),
        in_sync: true,
        state: ReplicaState::Ready.into(),
        status: ReplicaStatus::InSync.into(),
        ..Replica::default()
    };
    seen.cluster.leader = 1;
    seen.cluster.volumes.push(Volume {
        volume_id: "v".into(),
        name: "pvc-1".into(),
        claim: "shop/data-pg-0".into(),
        repl: 2,
        size_bytes: 10 << 30,
        state: VolumeState::Attached.into(),
        attached_node: 1,
        attached_node_name: "n1".into(),
        replicas: vec![replica(1), replica(2)],
        ..Volume::default()
    });
    report(&mut seen, 1)
        .attachments
        .push(Attachment { volume_id: "v".into(), ..Attachment::default() });
    seen
}

/// The report of `node`, which must have responded.
pub fn report(seen: &mut Observation, node: u64) -> &mut GetNodeResponse {
    seen.reports
        .get_mut(&node)
        .and_then(|report| report.as_mut().ok())
        .expect("the node has responded")
}

/// Has n1 serve the volume to itself and to n3.
pub fn share(seen: &mut Observation) -> &mut Share {
    let client = |node| ShareClient {
        session: node,
        node,
        node_name: format!("n{node}"),
        ..ShareClient::default()
    };
    seen.cluster.volumes[0].share.insert(Share {
        clients: vec![client(1), client(3)],
        server: 1,
        server_name: "n1".into(),
        server_address: "10.0.0.1:7423".into(),
    })
}

/// Makes `node` unresponsive.
pub fn silence(seen: &mut Observation, node: u64) {
    seen.reports.insert(node, Err("no answer within 2.5 s".into()));
}

/// Marks `node` (1 or 2) and its replica as down.
pub fn take_down(seen: &mut Observation, node: usize) {
    silence(seen, node as u64);
    seen.cluster.nodes[node - 1].state = NodeState::Down.into();
    seen.cluster.volumes[0].degraded = true;
    seen.cluster.volumes[0].replicas[node - 1].status = ReplicaStatus::Down.into();
}

/// Has node `from` report that large frames do not reach node `to`.
pub fn break_path(seen: &mut Observation, from: u64, to: u64) {
    report(seen, from).broken_paths.push(BrokenPath { node: to, fault: PathFault::Mtu.into() });
}
