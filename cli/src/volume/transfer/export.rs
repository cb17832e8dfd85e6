//! `holdfast volume export`.

use super::writer::ImageWriter;
use crate::terminal::output::{Output, size};
use crate::terminal::progress::{Progress, Unit};
use crate::volume::key_files::KeyFiles;
use anyhow::{Context as _, Result, bail, ensure};
use client::Client;
use client::api::ExportRequest;
use client::api::export_request::Source;
use client::api::export_response::Part;
use client::image::Verifier;
use serde_json::json;
use std::path::PathBuf;

#[derive(Clone, Debug, clap::Args)]
pub struct ExportArguments {
    /// Volume id, name or claim.
    #[arg(required_unless_present = "snapshot")]
    volume: Option<String>,
    /// Export this snapshot (id or name) instead of the current content.
    #[arg(long)]
    snapshot: Option<String>,
    /// The image to create, or "-" for standard output.
    #[arg(long, short, value_name = "FILE")]
    output: PathBuf,
    /// Replace an existing file, once the new image is complete.
    #[arg(long)]
    force: bool,
    /// Do not fail on blocks that no replica can read. Export them as zeros, and list them.
    #[arg(long)]
    skip_unreadable: bool,
    /// Check the source, the passphrase and the file name, and copy nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    keys: KeyFiles,
}

pub async fn run(client: &Client, arguments: ExportArguments, output: Output) -> Result<()> {
    let ExportArguments { output: ref path, skip_unreadable, dry_run, .. } = arguments;
    let file = (path.as_os_str() != "-").then_some(path.as_path());
    ImageWriter::check(file, arguments.force)?;
    let (source, name) = source(client, &arguments).await?;
    let passphrases = arguments.keys.read()?;
    let request = ExportRequest { source: Some(source), passphrases, skip_unreadable, dry_run };
    let mut stream = client.export_image(&request).await?;
    let mut next = async || {
        stream.message().await?.and_then(|response| response.part).context("the image ended early")
    };
    let Part::SizeBytes(total) = next().await? else { bail!("the image has no size") };
    let what = format!("{name} ({}) to {}", size(total), path.display());
    let mut result =
        json!({ "output": path.to_string_lossy(), "size_bytes": total, "dry_run": dry_run });
    let mut text = format!("would export {what}");
    if !dry_run {
        let mut writer = ImageWriter::create(file, total)?;
        let mut verifier = Verifier::new(total);
        let on_interrupt = "the image is incomplete; run the command again";
        let progress = Progress::begin(&format!("export {name}"), Unit::Bytes, on_interrupt);
        let mut unreadable = 0_u64;
        let end = loop {
            match next().await? {
                Part::Chunk(chunk) => {
                    verifier.chunk(&chunk)?;
                    writer.write(chunk.offset, &chunk.data).context("writing the image")?;
                    progress.bytes(chunk.offset, total, "");
                }
                Part::UnreadableOffset(at) => {
                    unreadable += 1;
                    progress.above(|| eprintln!("the 4 KiB block at byte {at} is unreadable"));
                }
                Part::End(end) => break end,
                Part::SizeBytes(_) => bail!("the image has two sizes"),
            }
        };
        verifier.end(end)?;
        writer.finish().context("writing the image")?;
        result["data_bytes"] = end.data_bytes.into();
        result["unreadable_blocks"] = unreadable.into();
        text = format!("exported {what}: {} of data", size(end.data_bytes));
        if unreadable > 0 {
            text += &format!(", and zeros for {unreadable} unreadable blocks");
        }
    }
    let line = if output.json { result.to_string() } else { text };
    if file.is_none() {
        eprintln!("{line}");
        return Ok(());
    }
    output.line(&line)
}

/// Looks up what is to be exported, and names it.
async fn source(client: &Client, arguments: &ExportArguments) -> Result<(Source, String)> {
    let Some(name) = &arguments.snapshot else {
        let name = arguments.volume.as_deref().unwrap_or_default();
        let id = client.find_volume(name).await?.volume_id;
        return Ok((Source::VolumeId(id), format!("volume {name}")));
    };
    let snapshot = client.find_snapshot(name).await?;
    if let Some(volume) = &arguments.volume {
        let id = client.find_volume(volume).await?.volume_id;
        ensure!(id == snapshot.volume_id, "{name} is not a snapshot of volume {volume}");
    }
    Ok((Source::SnapshotId(snapshot.snapshot_id), format!("snapshot {name}")))
}
