//! Secrets do not leak, and names from callers cannot be used for path traversal.

use super::fixture::{holdfast, text};
use e2e::{TIMEOUT, TestLab, lab};
use lab::kubelet::{Kubelet, mounted};
use lab::layout::Layout;
use lab::process::in_network_namespace;
use lab::rpc::{csi_controller, csi_node};
use proto::csi::{
    CapacityRange, CreateVolumeRequest, DeleteSnapshotRequest, DeleteVolumeRequest,
    NodeStageVolumeRequest,
};
use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

const PLANTED: &str = "planted-4f1d9c-77e0";

/// Collects all files below `directory` without crossing mount points.
fn walk(directory: &Path, found: &mut Vec<(PathBuf, Metadata)>) {
    let device = directory.metadata().unwrap().dev();
    for entry in fs::read_dir(directory).unwrap().flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() && metadata.dev() == device => {
                walk(&entry.path(), found)
            }
            Ok(metadata) => found.push((entry.path(), metadata)),
            Err(_) => {}
        }
    }
}

/// Concatenates the logs, events, process command lines and cluster status.
fn all_output(lab: &TestLab, files: &[(PathBuf, Metadata)]) -> String {
    let logs = files
        .iter()
        .map(|(path, _)| path.clone())
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    let namespaces =
        (1..=lab.nodes).map(|node| lab.layout.namespace(node)).chain([lab.layout.hub()]);
    let processes =
        namespaces.flat_map(|name| in_network_namespace(&Layout::namespace_path(&name)).unwrap());
    let lines = processes.map(|process| PathBuf::from(format!("/proc/{}/cmdline", process.pid)));
    let bytes: Vec<u8> =
        logs.chain(lines).flat_map(|path| fs::read(path).unwrap_or_default()).collect();
    let events = e2e::holdfast(lab, &["events"]);
    format!(
        "{}{}{}",
        String::from_utf8_lossy(&bytes),
        events.unwrap(),
        holdfast(lab, "cluster status").unwrap()
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_do_not_leak_and_handles_cannot_traverse_paths() {
    let lab = lab(3).await.unwrap();
    let layout = &lab.layout;
    let outside = layout.dir.join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("kept"), "kept").unwrap();
    let traversals: Vec<String> = (1..6)
        .map(|up| "../".repeat(up) + "outside")
        .chain([outside.display().to_string()])
        .collect();
    let secrets = || HashMap::from([("passphrase".to_owned(), PLANTED.to_owned())]);
    let mut controller = csi_controller(layout, lab.controller_node).await.unwrap();
    let mut node = csi_node(layout, 1).await.unwrap();

    let create = CreateVolumeRequest {
        name: traversals[2].clone(),
        capacity_range: Some(CapacityRange { required_bytes: 64 << 20, limit_bytes: 0 }),
        volume_capabilities: vec![mounted("ext4")],
        parameters: [("encrypted".into(), "true".into())].into(),
        secrets: secrets(),
        ..CreateVolumeRequest::default()
    };
    e2e::eventually("a volume", async || {
        Ok(controller.create_volume(create.clone()).await.is_ok())
    })
    .await
    .unwrap();
    let mut volume = controller.create_volume(create).await.unwrap().into_inner().volume.unwrap();
    volume.volume_context.insert("csi.storage.k8s.io/pod.uid".into(), traversals[2].clone());
    volume.volume_context.insert("csi.storage.k8s.io/serviceAccount.tokens".into(), PLANTED.into());
    let kubelet = Kubelet::new(layout, lab.controller_node).with_secret(&[("passphrase", PLANTED)]);
    kubelet.mount(1, &volume, "ext4", TIMEOUT).await.unwrap();
    let wrong = format!("{PLANTED}-wrong");
    let wrong = kubelet.with_secret(&[("passphrase", &wrong), ("previousPassphrase", &wrong)]);
    let mut output = format!("{:?}", wrong.stage_once(2, &volume, "ext4").await.unwrap_err());
    output += &format!(
        "{:?}",
        client::api::Passphrases { current: PLANTED.into(), previous: Vec::new() }
    );
    for handle in
        traversals.iter().flat_map(|way| [way.clone(), format!("{}/{way}", volume.volume_id)])
    {
        let stage = NodeStageVolumeRequest {
            volume_id: handle.clone(),
            staging_target_path: layout.staging_path(1, "other").display().to_string(),
            volume_capability: Some(mounted("ext4")),
            secrets: secrets(),
            ..NodeStageVolumeRequest::default()
        };
        let staged = node.node_stage_volume(stage).await.unwrap_err();
        let deleted = controller
            .delete_volume(DeleteVolumeRequest { volume_id: handle.clone(), secrets: secrets() })
            .await;
        let dropped = controller
            .delete_snapshot(DeleteSnapshotRequest { snapshot_id: handle, secrets: secrets() })
            .await;
        output += &format!("{staged:?}{deleted:?}{dropped:?}");
    }

    // Create a token, use it, reuse it, and mix up tokens and credentials.
    let dir = layout.dir.display();
    let join = format!("cluster join --token-file {dir}/token --out {dir}/observer.pem");
    for (words, works) in [
        (format!("cluster token --dir {dir}/ca --observer --out {dir}/token"), true),
        (join.clone(), true),
        (join, false),
        (format!("cluster join --token-file {dir}/observer.pem --out {dir}/other.pem"), false),
        (
            format!(
                "--credentials {dir}/token --endpoints {} volume list",
                layout.control_address(1)
            ),
            false,
        ),
    ] {
        let answer = holdfast(&lab, &words);
        assert_eq!(answer.is_ok(), works, "{words}: {answer:?}");
        output += &format!("{answer:?}");
    }

    let mut files = Vec::new();
    walk(&layout.dir, &mut files);
    output += &all_output(&lab, &files);
    assert!(
        output.contains("the node is up")
            && output.contains("--node-id")
            && !output.contains(PLANTED)
    );
    let as_numbers = format!("{:?}", PLANTED.as_bytes());
    assert!(output.contains("stays locked") && !output.contains(as_numbers.trim_end_matches(']')));
    let mut sockets = 0;
    let mut keys = 0;
    for (path, file) in &files {
        let small = file.is_file() && file.len() < 4096;
        let content =
            if small { fs::read_to_string(path).unwrap_or_default() } else { String::new() };
        let secret = ["BEGIN PRIVATE KEY-----\n", "\"secret\": \""]
            .iter()
            .find_map(|mark| content.split_once(mark)?.1.get(..64));
        assert!(
            secret.is_none_or(|secret| !output.contains(secret)),
            "{} was leaked",
            path.display()
        );
        let socket = file.file_type().is_socket();
        if socket || secret.is_some() {
            assert_eq!(file.mode() & 0o777, 0o600, "{}", path.display());
            *(if socket { &mut sockets } else { &mut keys }) += 1;
        }
    }
    assert!(sockets >= 8 && keys >= 15, "{sockets} sockets and {keys} keys were found");
    kubelet.unmount(1, &volume, TIMEOUT).await.unwrap();
    let named = files.iter().filter(|(path, _)| path.to_string_lossy().contains("outside"));
    assert_eq!((named.count(), text(outside.join("kept")).as_str()), (1, "kept"));
}
