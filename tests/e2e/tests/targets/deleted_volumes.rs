//! The snapshots of a deleted volume are rebuilt and moved, and keep their data, their space and
//! their changed blocks.

use super::support::{Attached, MIB, output, request, says};
use client::api::CreateVolumeRequest;
use client::api::create_volume_request::Source;
use e2e::{TIMEOUT, eventually, holdfast, lab_with_replacement};
use futures::TryStreamExt as _;
use lab::Lab;
use lab::daemons::REPLICATOR;
use nix::sys::signal::Signal;
use proto::csi::snapshot_metadata_client::SnapshotMetadataClient;
use proto::csi::{BlockMetadata, GetMetadataAllocatedRequest, GetMetadataDeltaRequest};
use serde_json::Value;
use std::os::unix::fs::FileExt as _;
use tonic::{Code, Status};

/// The changed ranges as offsets and lengths in MiB, or without a `base` the allocated ones.
async fn ranges(
    lab: &Lab,
    base: &str,
    target: &str,
    starting_offset: i64,
) -> Result<Vec<(i64, i64)>, Status> {
    let socket = lab.layout.controller_socket(lab.controller_node);
    let mut csi = SnapshotMetadataClient::new(lab::rpc::unix(&socket).await.unwrap());
    let max_results = 2;
    let secrets = Default::default();
    let messages: Vec<Vec<BlockMetadata>> = if base.is_empty() {
        let request = GetMetadataAllocatedRequest {
            snapshot_id: target.into(),
            starting_offset,
            max_results,
            secrets,
        };
        csi.get_metadata_allocated(request)
            .await?
            .into_inner()
            .map_ok(|message| message.block_metadata)
            .try_collect()
            .await?
    } else {
        let request = GetMetadataDeltaRequest {
            base_snapshot_id: base.into(),
            target_snapshot_id: target.into(),
            starting_offset,
            max_results,
            secrets,
        };
        csi.get_metadata_delta(request)
            .await?
            .into_inner()
            .map_ok(|message| message.block_metadata)
            .try_collect()
            .await?
    };
    assert!(
        !messages.is_empty() && messages.iter().all(|message| message.len() <= 2),
        "{messages:?}"
    );
    Ok(messages
        .concat()
        .iter()
        .map(|range| (range.byte_offset >> 20, range.size_bytes >> 20))
        .collect())
}

/// Waits for the used, shared and exclusive MiB of the volume and of its two snapshots.
async fn occupies(lab: &Lab, expected: [[u64; 3]; 3]) {
    let mib = |row: &Value| {
        ["used_bytes", "shared_bytes", "exclusive_bytes"]
            .map(|key| row["space"][key].as_u64().map_or(u64::MAX, |bytes| bytes / MIB))
    };
    let matches = async || {
        let rows: Vec<Value> = serde_json::from_str(&holdfast(lab, &["space", "--json"])?)?;
        Ok(rows.iter().map(mib).eq(expected))
    };
    assert!(eventually("the space", matches).await.is_ok(), "{}", output(lab, "space"));
}

fn start_of(device: &str) -> Vec<u8> {
    let mut bytes = vec![0; 24 << 20];
    std::fs::File::open(device).unwrap().read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn snapshots_of_a_deleted_volume_outlive_all_their_original_replicas() {
    let lab = lab_with_replacement(4, 5).await.unwrap();
    let client = lab.client(1).unwrap();
    let db = Attached::new(&lab, "db", &[1, 4]).await;
    let snapshot = async |name| {
        (client.create_snapshot(name, &db.id).await.unwrap().snapshot_id, start_of(&db.device))
    };
    db.write(0..8);
    let (old, old_data) = snapshot("old").await;
    let noise = format!(
        "dd if=/dev/urandom of={0} bs=1M seek=2 count=1 oflag=direct && blkdiscard -f -o 5MiB -l 1MiB {0}",
        db.device
    );
    lab::exec::run("sh", &["-c", &noise]).unwrap();
    db.write(10..13);
    let (new, new_data) = snapshot("new").await;
    db.write(20..24);
    occupies(&lab, [[14, 10, 4], [8, 6, 2], [10, 10, 0]]).await;
    let lists_the_changes = async || {
        assert_eq!(ranges(&lab, "", &new, 0).await.unwrap(), [(0, 5), (6, 2), (10, 3)]);
        assert_eq!(ranges(&lab, &old, &new, 0).await.unwrap(), [(2, 1), (5, 1), (10, 3)]);
        assert_eq!(ranges(&lab, &new, &old, (11 << 20) + 1).await.unwrap(), [(11, 2)]);
        assert_eq!(ranges(&lab, &new, &new, 0).await.unwrap(), []);
        assert_eq!(ranges(&lab, "", &new, 512 << 20).await.unwrap(), []);
    };
    lists_the_changes().await;
    db.delete(&lab).await;

    lab.signal(4, REPLICATOR, Signal::SIGKILL, Some(TIMEOUT)).unwrap();
    says(&lab, "snapshot list", &["old", "degraded"]).await;
    let replaced = async || Ok(!client.get_snapshot(&old).await?.degraded);
    eventually("the replica is replaced", replaced).await.unwrap();
    holdfast(&lab, &["node", "drain", "n1"]).unwrap();
    let mut nodes = client.get_snapshot(&old).await.unwrap().nodes;
    nodes.sort_unstable();
    assert_eq!(nodes, ["n2", "n3"]);
    occupies(&lab, [[0, 0, 0], [8, 6, 2], [10, 6, 4]]).await;
    lists_the_changes().await;

    for (id, data) in [(&old, old_data), (&new, new_data)] {
        let source = Some(Source::SourceSnapshotId(id.clone()));
        let restored = client
            .create_volume(CreateVolumeRequest { source, ..request(id, &[2]) })
            .await
            .unwrap()
            .volume_id;
        let device =
            lab.local_client(2).unwrap().attach_volume(&restored, "").await.unwrap().device;
        assert!(start_of(&device) == data);
    }
    let other = client.get_volume_by_name(&old).await.unwrap().volume_id;
    let foreign = client.create_snapshot("foreign", &other).await.unwrap().snapshot_id;
    assert_eq!(ranges(&lab, "", &foreign, 0).await.unwrap(), [(0, 8)]);
    for (base, offset, code) in [
        (&foreign, 0, Code::InvalidArgument),
        (&other, 0, Code::NotFound),
        (&old, -1, Code::OutOfRange),
        (&old, (512 << 20) + 1, Code::OutOfRange),
    ] {
        assert_eq!(ranges(&lab, base, &new, offset).await.unwrap_err().code(), code);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn changed_blocks_of_an_encrypted_volume_need_no_passphrase() {
    let lab = e2e::lab(1).await.unwrap();
    let key = lab.layout.dir.join("key").display().to_string();
    std::fs::write(&key, "a passphrase for this test").unwrap();
    holdfast(&lab, &["volume", "create", "db", "--size=16Mi", "--repl=1", "--key-file", &key])
        .unwrap();
    let attached = holdfast(&lab, &["volume", "attach", "db", "--key-file", &key]).unwrap();
    let device = attached.split_whitespace().find(|word| word.starts_with("/dev/")).unwrap();
    let device = std::fs::File::create(device).unwrap();
    let client = lab.client(1).unwrap();
    let volume = client.get_volume_by_name("db").await.unwrap().volume_id;
    let mut snapshots = Vec::new();
    for (name, mib) in [("old", 1), ("new", 5)] {
        device.write_all_at(&vec![7; 1 << 20], mib * MIB).unwrap();
        device.sync_all().unwrap();
        snapshots.push(client.create_snapshot(name, &volume).await.unwrap().snapshot_id);
    }
    assert_eq!(ranges(&lab, "", &snapshots[1], 0).await.unwrap(), [(1, 1), (5, 1)]);
    assert_eq!(ranges(&lab, &snapshots[0], &snapshots[1], 0).await.unwrap(), [(5, 1)]);
}
