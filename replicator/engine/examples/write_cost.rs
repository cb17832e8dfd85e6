//! Measures the CPU cost of a 4 KiB write, using an engine whose three replicas answer immediately:
//!
//! ```sh
//! cargo build --profile lab -p engine --example write_cost
//! valgrind --tool=callgrind --callgrind-out-file=/dev/null target/lab/examples/write_cost
//! ```
//!
//! Divide "Collected" by [`WRITES`] to get the instructions per write, including its checksum.

use engine::{Engine, EngineConfig, Input, IsrView, MemberSpec, Output};
use std::collections::VecDeque;
use types::{BLOCK, BlockOp, Buf, Epoch, Instant, IoId, IsrVersion, NodeId, ReplicaId};
use wire::{Reply, Request, SealInfo};

const WRITES: u64 = 100_000;
/// The number of concurrent writes.
const DEPTH: u64 = 16;
const SIZE: u64 = WRITES * BLOCK;

fn main() {
    let mut engine = Engine::new(config());
    let mut inputs = VecDeque::from([Input::Start]);
    let mut out = Vec::new();
    let data = Buf::zeroed(BLOCK as usize);
    let mut submitted = 0;
    while let Some(input) = inputs.pop_front() {
        engine.step(Instant(1), input, &mut out);
        inputs.extend(out.drain(..).filter_map(answer));
        if inputs.is_empty() && submitted < WRITES {
            for block in submitted..submitted + DEPTH {
                let op = BlockOp::Write { offset: block * BLOCK, data: data.clone(), fua: false };
                inputs.push_back(Input::Io { id: IoId(block), op });
            }
            submitted += DEPTH;
        }
    }
    assert_eq!(engine.status().writes, WRITES);
}

fn config() -> EngineConfig {
    let member = |node: u8| MemberSpec {
        replica: ReplicaId::from_bytes([node; 16]),
        incarnation: Default::default(),
        sealed: Epoch(0),
        node: NodeId(node.into()),
        pool: types::PoolId::default(),
        address: (node > 1).then(|| ([127, 0, 0, node], 1).into()),
        in_isr: true,
        node_down: false,
        seed: None,
    };
    EngineConfig {
        cluster: Default::default(),
        volume: Default::default(),
        size: SIZE,
        epoch: Epoch(1),
        instance: Default::default(),
        process: Default::default(),
        snapshots_only: false,
        resumed: false,
        unreplicated: None,
        timeouts: types::Timeouts::DEFAULT,
        isr_version: IsrVersion(0),
        members: (1..=3).map(member).collect(),
    }
}

/// The response of the replicas or Raft to `output`.
fn answer(output: Output) -> Option<Input> {
    Some(match output {
        Output::Connect { link, .. } => Input::Connected { link },
        Output::Send { link, seq, request: Request::Seal, .. } => {
            let info = SealInfo {
                epoch: Epoch(1),
                size: SIZE,
                clean: true,
                same_boot: true,
                write_back: false,
                checks: true,
                unverified: false,
                boot: Default::default(),
                last_closed: Default::default(),
            };
            Input::Reply { link, seq, reply: Reply::Sealed(info) }
        }
        Output::Send { link, seq, .. } => Input::Reply { link, seq, reply: Reply::Done },
        Output::Activate { isr } => {
            let isr = isr.iter().map(|member| member.replica).collect();
            Input::Activated(IsrView { version: IsrVersion(1), isr })
        }
        _ => return None,
    })
}
