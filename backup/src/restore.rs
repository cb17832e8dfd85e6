//! Writes a backup into a volume that was created for it.

use crate::cluster::retrying;
use crate::error::{Error, Result};
use crate::layout::SEGMENTS;
use crate::manifest::{Backup, Manifest};
use crate::repository::{Files, Progress, Repository};
use client::Client;
use client::api::import_request::Part;
use client::api::{ImageEnd, RestoreBegin, Volume};
use futures::{StreamExt as _, stream};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::mpsc::Sender;
use tonic::Status;
use types::{REGION, format_size};

/// Segments that are fetched at once.
const WINDOW: usize = 16;

impl Repository {
    /// Restores `backup` into a volume that was created with `source_backup_bytes`, from where an earlier
    /// attempt has stopped. Returns the usable volume. Idempotent.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the volume does not suit the backup. After any error it stays unusable.
    pub fn restore(
        &self,
        backup: &Backup,
        client: &Client,
        volume_id: &str,
        progress: Progress<'_>,
    ) -> Result<Volume> {
        let (backend, _lock) = self.lock_for_reading()?;
        let files = Arc::new(self.files(&backend)?);
        let attempt = async || {
            let volume = client.get_volume(volume_id).await?;
            if !volume.importing && volume.restored_from == backup.id() {
                return Ok(volume);
            }
            check_fit(&backup.manifest, &volume)?;
            let begin = RestoreBegin {
                volume_id: volume.volume_id,
                backup: backup.id(),
                offset: volume.restored_bytes,
                wrapped_key: backup.manifest.wrapped_key.clone().unwrap_or_default(),
            };
            let (parts, mut response) = client.for_images().restore_volume(&begin).await?;
            tokio::select! {
                Err(error) = send(&files, backup, begin.offset, &parts, progress) => Err(error),
                restored = response.message() => Ok(restored?.ok_or_else(|| Status::aborted("the restore ended early"))?),
            }
        };
        retrying(|| Handle::current().block_on(attempt()))
    }
}

fn check_fit(manifest: &Manifest, volume: &Volume) -> Result<()> {
    let refuse = |field, found: String, accepted: String| {
        Err(Error::invalid(
            field,
            format!("{found} does not suit the backup; accepted: {accepted}"),
        ))
    };
    manifest.check_format()?;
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

/// Sends the segments that end after the byte `from`. If sending fails, the response has the reason.
async fn send(
    files: &Arc<Files>,
    backup: &Backup,
    from: u64,
    parts: &Sender<Part>,
    progress: Progress<'_>,
) -> Result<()> {
    let (first, own) = ((from / REGION) as u32, backup.clone());
    let mut data_bytes = 0;
    for folder in
        fetch(files, move |it| it.folders(&own)).await?.split_off(&(first / SEGMENTS)).into_values()
    {
        let segments = fetch(files, move |it| it.children(Some(&folder))).await?.split_off(&first);
        let read = |(segment, file)| {
            fetch(files, move |files| match files.read(&file)? {
                data if data.len() as u64 == REGION => {
                    Ok(client::image::chunks(u64::from(segment) * REGION, &data))
                }
                _ => Err(Error::Damaged(format!("segment {segment}"))),
            })
        };
        let mut fetched = stream::iter(segments).map(read).buffered(WINDOW);
        while let Some(chunks) = fetched.next().await {
            for chunk in chunks? {
                data_bytes += chunk.data.len() as u64;
                progress(chunk.offset, backup.manifest.size_bytes);
                if parts.send(Part::Chunk(chunk)).await.is_err() {
                    return Ok(());
                }
            }
        }
    }
    for offset in &backup.manifest.lost_offsets {
        if parts.send(Part::LostOffset(*offset)).await.is_err() {
            return Ok(());
        }
    }
    let _ = parts.send(Part::End(ImageEnd { data_bytes })).await;
    Ok(())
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
