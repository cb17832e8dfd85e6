//! Writes a backup into a volume that was created for it.

use crate::backup::Backup;
use crate::cluster::retrying;
use crate::error::{Error, Result};
use crate::files::Files;
use crate::layout::SEGMENTS;
use crate::repository::{Progress, Repository};
use client::Client;
use client::api::import_request::Part;
use client::api::{ImageEnd, RestoreBegin, Volume};
use core::cell::RefCell;
use core::ops::Range;
use futures::{StreamExt as _, stream};
use manifest::Manifest;
use rustic_core::repofile::Node;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::mpsc::Sender;
use tonic::Status;
use types::{BLOCK, REGION, format_size};

/// Segments that are fetched at once.
const WINDOW: usize = 16;

/// What a restore does about data that are damaged or missing in the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnDamage {
    Fail,
    /// They become lost blocks of the volume, whose reads fail until they are overwritten.
    MarkLost,
}

/// A usable volume.
#[derive(Debug)]
pub struct Restored {
    pub volume: Volume,
    /// The ascending ranges of bytes that cannot be read, also those that the original had lost. Of what
    /// an earlier process has restored, it has only what the volume's record lists.
    pub missing: Vec<Range<u64>>,
}

impl Repository {
    /// Restores `backup` into a volume that was created with `source_backup_bytes`, from where an earlier
    /// attempt has stopped. Idempotent.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the volume does not suit the backup. After any error it stays unusable.
    pub fn restore(
        &self,
        backup: &Backup,
        client: &Client,
        volume_id: &str,
        on_damage: OnDamage,
        progress: Progress<'_>,
    ) -> Result<Restored> {
        let (backend, lock) = self.lock_for_reading()?;
        if on_damage == OnDamage::MarkLost && lock.is_some() {
            // The packs of a lost index file are not lost themselves.
            self.adopt_packs(&backend)?;
        }
        let files = Arc::new(self.files(&backend)?);
        let reader = Reader { files, backup, on_damage, progress, missing: RefCell::default() };
        let attempt = async || {
            let volume = client.get_volume(volume_id).await?;
            if !volume.importing && volume.restored_from == backup.id() {
                return Ok(volume);
            }
            backup.check_format()?;
            check_fit(&backup.manifest, &volume)?;
            let replicas = client.for_replicas_of(&volume).await;
            let begin = RestoreBegin {
                volume_id: volume.volume_id,
                backup: backup.id(),
                offset: volume.restored_bytes,
                wrapped_key: backup.manifest.wrapped_key.clone().unwrap_or_default(),
            };
            let (parts, mut response) = replicas.restore_volume(&begin).await?;
            tokio::select! {
                Err(error) = reader.send(begin.offset, &parts) => Err(error),
                restored = response.message() => Ok(restored?.ok_or_else(|| Status::aborted("the restore ended early"))?),
            }
        };
        let volume = retrying(|| Handle::current().block_on(attempt()))?;

        let mut missing = reader.missing.into_inner();
        for offset in &backup.manifest.lost_offsets {
            missing.push(*offset..offset + BLOCK);
        }
        for lost in volume.lost.iter().filter(|lost| lost.snapshot_id.is_empty()) {
            missing.push(lost.offset..lost.offset + u64::from(lost.blocks) * BLOCK);
        }
        Ok(Restored { volume, missing: merge(missing) })
    }
}

/// Sorts ranges, and joins those that overlap or touch.
fn merge(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.sort_by_key(|range| range.start);
    let mut merged: Vec<Range<u64>> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    merged
}

fn check_fit(manifest: &Manifest, volume: &Volume) -> Result<()> {
    let refuse = |field, found: String, accepted: String| {
        Err(Error::invalid(
            field,
            format!("{found} does not suit the backup; accepted: {accepted}"),
        ))
    };
    if volume.size_bytes < manifest.size_bytes {
        refuse(
            "size",
            format_size(volume.size_bytes),
            format_size(manifest.size_bytes) + " or more",
        )
    } else if volume.encrypted != manifest.wrapped_key.is_some() {
        refuse("encrypted", volume.encrypted.to_string(), (!volume.encrypted).to_string())
    } else if !volume.fs_type.is_empty()
        && !manifest.filesystem.is_empty()
        && volume.fs_type != manifest.filesystem
    {
        refuse("fstype", volume.fs_type.clone(), manifest.filesystem.clone())
    } else {
        Ok(())
    }
}

/// Turns a backup into the parts of an image.
struct Reader<'a> {
    files: Arc<Files>,
    backup: &'a Backup,
    on_damage: OnDamage,
    progress: Progress<'a>,
    /// What all attempts have passed over, in bytes.
    missing: RefCell<Vec<Range<u64>>>,
}

impl Reader<'_> {
    /// Sends the segments that end after the byte `from`. If sending fails, the response has the reason.
    async fn send(&self, from: u64, parts: &Sender<Part>) -> Result<()> {
        let size_bytes = self.backup.manifest.size_bytes;
        let first = (from / REGION) as u32;
        let backup = self.backup.clone();
        let mut folders = fetch(&self.files, move |files| files.folders(&backup)).await?;
        let mut data_bytes = 0;
        for (number, folder) in folders.split_off(&(first / SEGMENTS)) {
            let mut segments =
                match fetch(&self.files, move |files| files.children(Some(&folder))).await {
                    Ok(segments) => segments,
                    Err(error) => {
                        // Nothing says any more which of its segments were zeros.
                        let start = u64::from(number * SEGMENTS) * REGION;
                        let end = size_bytes.min(start + u64::from(SEGMENTS) * REGION);
                        self.pass_over(start..end, error, parts).await?;
                        continue;
                    }
                };
            let read = |(segment, file): (u32, Node)| async move {
                let offset = u64::from(segment) * REGION;
                let chunks = fetch(&self.files, move |files| match files.read(&file)? {
                    data if data.len() as u64 == REGION => Ok(client::image::chunks(offset, &data)),
                    _ => Err(Error::Damaged(format!("segment {segment}"))),
                });
                (offset, chunks.await)
            };
            let mut fetched = stream::iter(segments.split_off(&first)).map(read).buffered(WINDOW);
            while let Some((offset, chunks)) = fetched.next().await {
                let chunks = match chunks {
                    Ok(chunks) => chunks,
                    Err(error) => {
                        self.pass_over(offset..offset + REGION, error, parts).await?;
                        continue;
                    }
                };
                for chunk in chunks {
                    data_bytes += chunk.data.len() as u64;
                    (self.progress)(chunk.offset, size_bytes);
                    if parts.send(Part::Chunk(chunk)).await.is_err() {
                        return Ok(());
                    }
                }
            }
        }
        send_lost(self.backup.manifest.lost_offsets.iter().copied(), parts).await;
        let _ = parts.send(Part::End(ImageEnd { data_bytes })).await;
        Ok(())
    }

    /// Marks the bytes in `range` as lost, or returns the `error` with which reading them has failed.
    async fn pass_over(&self, range: Range<u64>, error: Error, parts: &Sender<Part>) -> Result<()> {
        if !error.is_damage() {
            return Err(error);
        }
        if self.on_damage == OnDamage::Fail {
            return Err(Error::DamagedBackup { id: self.backup.id(), offset: range.start });
        }
        self.missing.borrow_mut().push(range.clone());
        // At once, because a later attempt does not return here.
        send_lost(range.step_by(BLOCK as usize), parts).await;
        Ok(())
    }
}

async fn send_lost(offsets: impl Iterator<Item = u64>, parts: &Sender<Part>) {
    for offset in offsets {
        if parts.send(Part::LostOffset(offset)).await.is_err() {
            return;
        }
    }
}

async fn fetch<T: Send + 'static>(
    files: &Arc<Files>,
    read: impl FnOnce(&Files) -> Result<T> + Send + 'static,
) -> Result<T> {
    let files = Arc::clone(files);
    tokio::task::spawn_blocking(move || read(&files))
        .await
        .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
