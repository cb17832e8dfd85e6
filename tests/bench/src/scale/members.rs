//! Models of the nodes around the leader. They answer Raft's messages and propose what the daemons
//! and the failover controller would, but store nothing, and their resyncs take no time.

use anyhow::Result;
use metadata::{
    Attachment, Command, Constraints, Location, Membership, NewReplica, NodeInfo, PoolInfo,
    Replica, ReplicaState, State, Volume,
};
use policy::capacity::{NodePools, Pool};
use raft::prelude::{Message, MessageType};
use raft_prost::Message as _;
use types::{BootId, EngineInstance, InSync, Incarnation, NodeId, PoolId, ReplicaId, VolumeId};
use uuid::Uuid;

pub const NODES: u64 = 1000;
pub const VOLUMES: u64 = 100_000;
const POOL_BYTES: u64 = 4 << 40;
const VOLUME_BYTES: u64 = 10 << 30;

fn location(node: u64) -> Location {
    Location { node: NodeId(node), pool: PoolId(Uuid::from_u64_pair(node, 1)) }
}

pub fn new_replica(Location { node, pool }: Location) -> NewReplica {
    NewReplica {
        replica: ReplicaId(Uuid::new_v4()),
        incarnation: Incarnation(Uuid::new_v4()),
        node,
        pool,
        seed: None,
    }
}

fn apply(state: &mut State, command: &Command) -> Result<()> {
    Ok(state.apply(state.applied + 1, 1, 0, command).outcome.map(drop)?)
}

/// A cluster in which every volume is attached beside one of its two replicas.
pub fn cluster() -> Result<State> {
    let mut state = State::default();
    let (voters, learners) = (1..=NODES).map(NodeId).partition(|node| node.0 <= 5);
    state.apply_empty(1, 1, Some(Membership { voters, learners }));
    for node in 1..=NODES {
        let address = |port| format!("10.0.{}.{}:{port}", node / 256, node % 256);
        let info = NodeInfo {
            node: NodeId(node),
            name: format!("node-{node}"),
            control_address: address(7420),
            data_address: address(7421),
            pools: vec![PoolInfo::new(location(node).pool, address(7421), POOL_BYTES)],
            zone: None,
            process: EngineInstance::default(),
            build: metadata::Build::current(),
        };
        apply(&mut state, &Command::RegisterNode(info))?;
    }
    for number in 0..VOLUMES {
        let volume = VolumeId(Uuid::new_v4());
        // The second replica is at least 50 nodes away, as in another rack.
        let replicas =
            [number, number + 50 + number / NODES].map(|n| new_replica(location(n % NODES + 1)));
        let mut next = Some(Command::CreateVolume {
            volume,
            name: format!("pvc-{volume}"),
            size: VOLUME_BYTES,
            requested_size: VOLUME_BYTES,
            claim: format!("default/data-db{}-{}", number / 3, number % 3),
            repl: 2,
            class: None,
            fs_type: None,
            encrypted: false,
            pinned: false,
            constraints: Constraints::default(),
            source: None,
            source_bytes: 0,
            replicas: replicas.into(),
        });
        while let Some(command) = next {
            apply(&mut state, &command)?;
            next = next_command(&state, &state.volumes[&volume]);
        }
    }
    Ok(state)
}

/// The next command for a volume that does not come from the leader.
pub fn next_command(state: &State, record: &Volume) -> Option<Command> {
    let Volume { volume, epoch, isr_version, .. } = *record;
    let instance = EngineInstance::default();
    let (down, up): (Vec<&Replica>, Vec<_>) =
        record.replicas.values().partition(|replica| state.is_unavailable(replica));
    let in_isr = |replica: &&Replica| record.isr.contains(&replica.replica);
    let in_sync = |replica: &Replica| InSync { replica: replica.replica, boot: BootId::default() };
    if let Some(new) = up.iter().find(|replica| replica.state == ReplicaState::Creating) {
        return Some(Command::ReplicaReady { replica: new.replica });
    }
    let mut up = up.into_iter();
    Some(match record.attachment {
        Attachment::Fenced { sealed: None, .. } => return None,
        Attachment::Detached | Attachment::Fenced { .. } => Command::BeginAttach {
            volume,
            node: up.find(in_isr)?.node,
            instance,
            expected_epoch: epoch,
            internal: false,
        },
        Attachment::Attaching { .. } => Command::Activate {
            volume,
            epoch,
            instance,
            isr: up.filter(in_isr).map(in_sync).collect(),
            isr_version,
        },
        Attachment::Attached { node, .. } if state.is_down(node) => {
            Command::Fence { volume, expected_epoch: epoch }
        }
        Attachment::Attached { .. } => match down.into_iter().find(in_isr) {
            Some(gone) => {
                Command::ShrinkIsr { volume, epoch, isr_version, remove: vec![gone.replica] }
            }
            None => Command::GrowIsr {
                volume,
                epoch,
                isr_version,
                add: in_sync(up.find(|replica| !in_isr(replica))?),
                met_damage: false,
            },
        },
    })
}

/// The pool of `node`, in which each tenth replica has `grown` by that many bytes.
pub fn usage(state: &State, node: NodeId, grown: u64) -> NodePools {
    let mut pool = Pool::default();
    for (number, (_, replica)) in state.replicas_on(node).enumerate() {
        pool.allocated
            .insert(replica.replica, VOLUME_BYTES / 2 + if number % 10 == 0 { grown } else { 0 });
    }
    let free = POOL_BYTES - pool.allocated.values().sum::<u64>();
    [(location(node.0).pool, Pool { free, available: free, ..pool })].into()
}

/// The answer of a Raft member whose log matches the leader's.
pub fn answer(bytes: &[u8]) -> Result<Vec<u8>> {
    let message = Message::decode(bytes)?;
    let kind = match message.msg_type() {
        MessageType::MsgRequestPreVote => MessageType::MsgRequestPreVoteResponse,
        MessageType::MsgRequestVote => MessageType::MsgRequestVoteResponse,
        MessageType::MsgAppend => MessageType::MsgAppendResponse,
        MessageType::MsgHeartbeat => MessageType::MsgHeartbeatResponse,
        other => anyhow::bail!("the leader sent a {other:?}"),
    };
    let Message { from, to, term, index, entries, commit, context, .. } = message;
    let index = index + entries.len() as u64;
    Ok(Message {
        msg_type: kind.into(),
        from: to,
        to: from,
        term,
        index,
        commit,
        context,
        ..Message::default()
    }
    .encode_to_vec())
}
