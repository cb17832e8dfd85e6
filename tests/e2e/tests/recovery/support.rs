//! What the recovery tests share.

use client::api::CreateVolumeRequest;
use e2e::eventually;
use lab::Lab;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

/// The size of the volumes that [`create`] creates, in bytes.
pub const SIZE: u64 = 64 << 20;
/// How many bytes [`write`] writes.
const WRITTEN: usize = 4 << 20;

/// Runs a block of the runbook in the lab's directory, and returns its output.
pub fn runbook(lab: &Lab, section: &str, block: usize) -> String {
    let setup = format!("{}\ncd '{}'", lab.shell_environment(), lab.layout.dir.display());
    lab::runbook::run(&setup, section, block).unwrap()
}

/// Waits until the output of `holdfast status` contains `text`, and returns that output.
pub async fn status_says(lab: &Lab, text: &str) -> String {
    let mut printed = String::new();
    let said = eventually(text, async || {
        printed = e2e::status(lab, &[])?;
        Ok(printed.contains(text))
    })
    .await;
    assert!(said.is_ok(), "{said:?}\n{printed}");
    printed
}

/// Waits until `holdfast status` finds nothing wrong.
pub async fn healthy(lab: &Lab) {
    let passed = eventually("healthy", async || Ok(e2e::holdfast(lab, &["status"]).is_ok())).await;
    assert!(passed.is_ok(), "{}", status_says(lab, "").await);
}

/// Creates a volume with one replica on each of `nodes`, and returns its id.
pub async fn create(lab: &Lab, name: &str, nodes: &[u64]) -> String {
    let request = CreateVolumeRequest {
        name: name.into(),
        size_bytes: SIZE,
        repl: nodes.len() as u32,
        preferred_nodes: nodes.to_vec(),
        ..CreateVolumeRequest::default()
    };
    let volume = lab.client(nodes[0]).unwrap().create_volume(request).await.unwrap();
    assert!(volume.replicas.iter().all(|replica| nodes.contains(&replica.node)), "{volume:?}");
    volume.volume_id
}

/// Replaces a file or directory with a copy of another. A file keeps its inode, and its loop device.
pub fn copy(from: &Path, to: &Path) {
    if to.is_dir() {
        std::fs::remove_dir_all(to).unwrap();
    }
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

async fn open(lab: &Lab, node: u64, volume: &str) -> File {
    let attachment = lab.client(node).unwrap().attach_volume(volume, "").await.unwrap();
    File::options().read(true).write(true).open(attachment.device).unwrap()
}

/// Attaches the volume on `node`, fills its first 4 MiB with `byte` and flushes. It stays attached.
pub async fn write(lab: &Lab, node: u64, volume: &str, byte: u8) {
    let device = open(lab, node, volume).await;
    device.write_all_at(&vec![byte; WRITTEN], 0).unwrap();
    device.sync_all().unwrap();
}

/// Attaches the volume on `node`, and returns the byte that [`write`] wrote. It stays attached.
pub async fn read(lab: &Lab, node: u64, volume: &str) -> u8 {
    let mut data = vec![0; WRITTEN];
    open(lab, node, volume).await.read_exact_at(&mut data, 0).unwrap();
    assert!(data.iter().all(|byte| *byte == data[0]), "the volume holds a mix of two writes");
    data[0]
}

/// Stops a node, and configures the file at `path` as its pool.
pub fn use_file(lab: &Lab, node: u64, path: &Path) {
    lab.kill(node).unwrap();
    let mut state = lab::state::State::load(&lab.layout.dir).unwrap().unwrap();
    state.pools.insert(node, vec![path.to_owned()]);
    lab::daemons::configure(&lab.layout, &state, node).unwrap();
}
