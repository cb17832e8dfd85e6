//! `holdfast snapshot`, and the creation of volumes from a snapshot or another volume.

use crate::output::{Output, Table, ago, size};
use crate::target::Target;
use anyhow::Result;
use client::Client;
use client::api::create_volume_request::Source;
use client::api::{Snapshot, Volume};
use serde_json::{Value, json};

/// Snapshots per page of a listing.
const PAGE: u32 = 500;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum SnapshotCommand {
    /// Take a snapshot of a volume, which may be in use.
    ///
    /// Repeating the command returns the existing snapshot.
    Create {
        /// Name of the new snapshot.
        name: String,
        /// Volume id, name or claim.
        #[arg(long)]
        volume: String,
    },
    /// List snapshots.
    List {
        /// List only the snapshots of this volume. For a deleted volume, give its id.
        #[arg(long)]
        volume: Option<String>,
    },
    /// Delete a snapshot. Its volume, and volumes restored from it, are not affected.
    Delete {
        /// Snapshot id or name.
        snapshot: String,
    },
}

/// Runs a `holdfast snapshot` subcommand.
pub async fn snapshot(target: &Target, command: SnapshotCommand, output: Output) -> Result<()> {
    let client = target.client();
    match command {
        SnapshotCommand::Create { name, volume } => {
            let volume = client.find_volume(&volume).await?.volume_id;
            let taken = client.create_snapshot(&name, &volume).await?;
            output.show(&snapshot_json(&taken), || table(core::slice::from_ref(&taken)))
        }
        SnapshotCommand::List { volume } => list(&client, volume, output).await,
        SnapshotCommand::Delete { snapshot } => {
            let id = client.find_snapshot(&snapshot).await?.snapshot_id;
            client.delete_snapshot(&id).await?;
            if output.json {
                output.line(&json!({ "snapshot_id": id, "result": "deleted" }).to_string())
            } else {
                output.line(&format!("{id} deleted"))
            }
        }
    }
}

async fn list(client: &Client, volume: Option<String>, output: Output) -> Result<()> {
    let volume = match volume {
        None => String::new(),
        // Text that matches no volume may be the id of a deleted one.
        Some(text) => client.find_volume(&text).await.map_or(text, |found| found.volume_id),
    };
    let snapshots = all(client, &volume).await?;
    let json: Vec<Value> = snapshots.iter().map(snapshot_json).collect();
    output.show(&Value::from(json), || table(&snapshots))
}

/// Lists the snapshots of the volume with this id, or all snapshots if `volume` is empty.
pub async fn all(client: &Client, volume: &str) -> Result<Vec<Snapshot>> {
    let mut snapshots = Vec::new();
    let mut after = String::new();
    loop {
        let page = client.list_snapshots(PAGE, &after, volume).await?;
        snapshots.extend(page.snapshots);
        if page.next.is_empty() {
            break;
        }
        after = page.next;
    }
    Ok(snapshots)
}

fn table(snapshots: &[Snapshot]) -> Table {
    let mut table = Table::new(&["ID", "NAME", "VOLUME", "SIZE", "CREATED", "STATE", "NODES"]);
    for snapshot in snapshots {
        table.row([
            snapshot.snapshot_id.clone(),
            snapshot.name.clone(),
            snapshot.volume_id.clone(),
            size(snapshot.size_bytes),
            ago(snapshot.created_unix_ms / 1000),
            if snapshot.ready { "ready" } else { "creating" }.to_owned(),
            snapshot.nodes.join(", "),
        ]);
    }
    table
}

fn snapshot_json(snapshot: &Snapshot) -> Value {
    json!({
        "snapshot_id": snapshot.snapshot_id,
        "name": snapshot.name,
        "volume_id": snapshot.volume_id,
        "size_bytes": snapshot.size_bytes,
        "created_unix_ms": snapshot.created_unix_ms,
        "ready": snapshot.ready,
        "nodes": snapshot.nodes,
        "fs_type": snapshot.fs_type,
    })
}

/// The snapshot or volume that a new volume is created from.
pub struct SourceInfo {
    pub source: Source,
    pub size_bytes: u64,
    pub fs_type: String,
}

/// Looks up the value of `--from-snapshot` or `--from-volume`.
pub async fn source(
    client: &Client,
    snapshot: Option<String>,
    volume: Option<String>,
) -> Result<Option<SourceInfo>> {
    Ok(match (snapshot, volume) {
        (Some(text), _) => {
            let Snapshot { snapshot_id, size_bytes, fs_type, .. } =
                client.find_snapshot(&text).await?;
            Some(SourceInfo { source: Source::SourceSnapshotId(snapshot_id), size_bytes, fs_type })
        }
        (None, Some(text)) => {
            let Volume { volume_id, size_bytes, fs_type, .. } = client.find_volume(&text).await?;
            Some(SourceInfo { source: Source::SourceVolumeId(volume_id), size_bytes, fs_type })
        }
        (None, None) => None,
    })
}
