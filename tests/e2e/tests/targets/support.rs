//! Volumes with data, and what the operator is told about them.

use client::api::CreateVolumeRequest;
use e2e::eventually;
use lab::{Lab, daemons};
use std::fs::OpenOptions;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::process::Command;

pub const MIB: u64 = 1 << 20;

/// Whether this is `make test-cluster`, which leaves the long scenarios to `make prove`.
pub fn is_short_run() -> bool {
    kit::part(1).is_some()
}

/// A volume of 512 MiB whose first replica must be on one of `nodes`.
pub fn request(name: &str, nodes: &[u64]) -> CreateVolumeRequest {
    CreateVolumeRequest {
        name: name.into(),
        size_bytes: 512 * MIB,
        repl: nodes.len() as u32,
        preferred_nodes: nodes.into(),
        placement: "local".into(),
        ..CreateVolumeRequest::default()
    }
}

/// A volume that is attached to the node of its first replica.
pub struct Attached {
    pub id: String,
    pub device: String,
    node: u64,
}

impl Attached {
    pub async fn new(lab: &Lab, name: &str, nodes: &[u64]) -> Self {
        let id =
            lab.client(1).unwrap().create_volume(request(name, nodes)).await.unwrap().volume_id;
        let node = nodes[0];
        let device = lab.local_client(node).unwrap().attach_volume(&id, "").await.unwrap().device;
        Self { id, device, node }
    }

    pub fn write(&self, mebibytes: Range<u64>) {
        let file = OpenOptions::new().write(true).open(&self.device).unwrap();
        for at in mebibytes {
            file.write_all_at(&(at + 1).to_le_bytes().repeat(1 << 17), at * MIB).unwrap();
        }
        file.sync_all().unwrap();
    }

    /// Waits until the replicas are exactly those on `nodes`, and checks that they are identical.
    pub async fn ends_up_on(&self, lab: &Lab, nodes: &[u64]) {
        let there = async || {
            let replicas = lab.client(1)?.get_volume(&self.id).await?.replicas;
            Ok(replicas.len() == nodes.len()
                && replicas.iter().all(|replica| replica.in_sync && nodes.contains(&replica.node)))
        };
        eventually(&format!("in sync on {nodes:?}"), there).await.unwrap();
        let engine = lab.local_client(self.node).unwrap();
        let differing = e2e::differing_blocks(lab, 1, &engine, &self.id, nodes.len() as u32);
        assert_eq!(differing.await.unwrap(), 0);
    }

    pub async fn delete(self, lab: &Lab) {
        lab.local_client(self.node).unwrap().detach_volume(&self.id).await.unwrap();
        lab.client(1).unwrap().delete_volume(&self.id).await.unwrap();
    }
}

/// All that `holdfast` prints, whatever its exit status.
pub fn output(lab: &Lab, args: &str) -> String {
    let mut command = Command::new(lab.programs.join(daemons::HOLDFAST));
    let output = command.args(args.split(' ')).envs(lab.variables()).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Repeats a command until one line of its output has all of `parts`.
pub async fn says(lab: &Lab, args: &str, parts: &[&str]) {
    let mut text = String::new();
    let begun = std::time::Instant::now();
    let said = eventually(args, async || {
        text = output(lab, args);
        Ok(text.lines().any(|line| parts.iter().all(|part| line.contains(part))))
    });
    assert!(said.await.is_ok(), "{args}: expected {parts:?} in {text}");
    println!("holdfast {args}, after {:.0?}:\n{text}", begun.elapsed());
}
