//! `holdfast volume revert`.

use crate::connection::kubectl::Kubectl;
use crate::output::Output;
use anyhow::{Result, bail};
use client::Client;
use client::api::RevertVolumeRequest;
use health::kubernetes::revert_refusal;
use health::label;
use serde_json::{Value, json};
use std::time::UNIX_EPOCH;

#[derive(Clone, Debug, clap::Args)]
pub struct RevertArguments {
    /// Volume id, name or claim.
    volume: String,
    /// Snapshot id or name, or the name of a VolumeSnapshot of the claim.
    snapshot: String,
    /// Name of the snapshot of the present data [default: before-revert-TIME].
    #[arg(long, value_name = "NAME")]
    undo_name: Option<String>,
}

pub(crate) async fn revert(
    client: &Client,
    arguments: RevertArguments,
    output: Output,
) -> Result<()> {
    let RevertArguments { volume, snapshot, undo_name } = arguments;
    let volume = client.find_volume(&volume).await?;
    let own = client.all_snapshots(&volume.volume_id).await?;
    let by_name = own.iter().find(|candidate| candidate.name == snapshot);
    let by_claim = own.iter().find(|candidate| names(&snapshot, &candidate.claim));
    let snapshot_id = match by_name.or(by_claim) {
        Some(found) => found.snapshot_id.clone(),
        None => client.find_snapshot(&snapshot).await?.snapshot_id,
    };
    let undo_name =
        undo_name.unwrap_or(format!("before-revert-{}", UNIX_EPOCH.elapsed()?.as_millis()));
    let request =
        RevertVolumeRequest { volume_id: volume.volume_id.clone(), snapshot_id, undo_name };
    let undo = client.revert_volume(request).await?.name;
    let name = label(&volume);
    output.line(&if output.json {
        json!({ "volume_id": volume.volume_id, "result": "reverted", "undo_name": undo })
            .to_string()
    } else {
        format!("{name} reverted to {snapshot}. To undo that: holdfast volume revert {name} {undo}")
    })
}

/// Whether `text` is `object`, which is `namespace/name`, with or without the namespace.
fn names(text: &str, object: &str) -> bool {
    object.split_once('/').is_some_and(|(_, name)| text == name || text == object)
}

/// Fails with the names of the pods that use the volume, which the replicators do not know. If they
/// cannot be listed, the replicators still refuse a volume that is attached.
pub(crate) async fn check_pods(
    kubectl: &Kubectl,
    RevertArguments { volume, .. }: &RevertArguments,
) -> Result<()> {
    let objects = kubectl
        .query_list(&["pods,persistentvolumes", "--all-namespaces"])
        .await
        .unwrap_or_default();
    let claim = |object: &Value| {
        let spec = &object["spec"];
        let bound = &spec["claimRef"];
        let claim = format!("{}/{}", bound["namespace"].as_str()?, bound["name"].as_str()?);
        let meant = names(volume, &claim)
            || object["metadata"]["name"] == *volume
            || spec["csi"]["volumeHandle"] == *volume;
        (meant && object["status"]["phase"] == "Bound").then_some(claim)
    };
    if let [claim] = &Vec::from_iter(objects.iter().filter_map(claim))[..]
        && let Some(refusal) = revert_refusal(claim, &objects)
    {
        bail!(refusal);
    }
    Ok(())
}
