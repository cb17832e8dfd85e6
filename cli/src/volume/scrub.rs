//! `holdfast volume scrub` and `holdfast volume accept-loss`.

use crate::connection::target::Target;
use crate::terminal::output::{Output, Table};
use crate::terminal::progress::{Progress, Unit};
use crate::volume::lost_files;
use anyhow::{Context as _, Result};
use client::api::{CompareReplicasResponse, ReplicaStatus, TaskKind};
use health::size;
use serde_json::json;

/// What to do about the blocks that no replica can read.
#[derive(Clone, Copy)]
pub enum OnLoss {
    Report,
    Accept { force: bool },
}

pub async fn run(target: &Target, volume: &str, on_loss: OnLoss, output: Output) -> Result<()> {
    let found = target.client().find_volume(volume).await?;
    let id = &found.volume_id;
    let node = if found.attached_node == 0 {
        let in_sync =
            found.replicas.iter().find(|replica| replica.status() == ReplicaStatus::InSync);
        let replica = in_sync.with_context(|| {
            format!(
                "no in-sync replica of volume {volume} is reachable; run `holdfast why {volume}`"
            )
        })?;
        target.node(replica.node).await?
    } else {
        let node = target.node(found.attached_node).await?;
        // Fail now if the attachment cannot scrub, because the request below has a timeout of a day.
        let there = node.get_attachment(id).await?;
        anyhow::ensure!(
            !there.failed,
            "the attachment of volume {volume} has failed: {}",
            there.reason
        );
        node
    };

    let on_interrupt =
        "the scrub continues in the background; see `holdfast status` for lost blocks";
    let progress = Progress::begin(&format!("scrub {volume}"), Unit::Bytes, on_interrupt);
    let node = target.for_full_read(&node);
    let scrub = async {
        match on_loss {
            OnLoss::Report => node.compare_replicas(id).await,
            OnLoss::Accept { force } => node.accept_loss(id, force).await,
        }
    };
    let result = progress.follow(target.observer(), TaskKind::Scrub, &found.name, scrub).await?;
    let shown = show(&result, id, output);
    if result.unrepairable_blocks > 0
        && !result.loss_accepted
        && let Ok(damaged) = target.client().get_volume(id).await
    {
        for line in lost_files::describe(target, &damaged).await {
            eprintln!("{line}");
        }
    }
    shown?;
    if let OnLoss::Report = on_loss {
        anyhow::ensure!(
            result.replicas >= found.repl.min(found.replicas.len() as u32),
            "only {} of the {} replicas of {id} were checked, because the others are not in sync; \
             repeat the scrub when `holdfast status` shows all replicas in sync",
            result.replicas,
            found.replicas.len()
        );
    }
    Ok(())
}

fn show(found: &CompareReplicasResponse, id: &str, output: Output) -> Result<()> {
    let json = json!({
        "volume_id": id,
        "compared_bytes": found.compared_bytes,
        "different_blocks": found.different_blocks,
        "replicas": found.replicas,
        "repaired_blocks": found.repaired_blocks,
        "unrepairable_blocks": found.unrepairable_blocks,
        "lost": found.lost,
        "loss_accepted": found.loss_accepted,
    });
    output.show(&json, || {
        let mut table = Table::new(&[
            "VOLUME",
            "REPLICAS",
            "COMPARED",
            "DIFFERING 64 KIB BLOCKS",
            "REPAIRED 4 KIB BLOCKS",
            "UNREPAIRABLE",
        ]);
        table.row([
            id.to_owned(),
            found.replicas.to_string(),
            size(found.compared_bytes),
            found.different_blocks.to_string(),
            found.repaired_blocks.to_string(),
            found.unrepairable_blocks.to_string(),
        ]);
        table
    })?;
    anyhow::ensure!(
        found.different_blocks == 0,
        "the replicas of {id} differ; `holdfast why {id}` says what to do"
    );
    if found.unrepairable_blocks == 0 {
        return Ok(());
    }
    let places = health::describe_lost(&found.lost);
    if found.loss_accepted {
        eprintln!("the loss is accepted: {places}");
        return Ok(());
    }
    anyhow::bail!(
        "{} blocks of {id} are unreadable or corrupt on every in-sync replica: {places}; restore them from a backup, \
         or run `holdfast volume accept-loss {id}`",
        found.unrepairable_blocks
    )
}
