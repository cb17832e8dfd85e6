//! Derives a volume's data key from a passphrase. Neither leaves this node: Raft stores only the
//! wrapped key.

use super::part::{Attacher, COMMAND_TIMEOUT};
use crate::pools::catalog;
use crate::status::refused_status;
use client::api::Passphrases;
use encryption::{DataKey, KeyError, Passphrase};
use metadata::{Command, Refused, State, WrappedKey};
use tonic::Status;
use types::{ErrorCode, VolumeId};

/// Returns the data key of `volume`, generating one if it has none. On return, Raft stores the key
/// wrapped with the current passphrase.
///
/// # Errors
/// INVALID_ARGUMENT if the volume is not encrypted, or neither passphrase matches; ABORTED if the
/// key was changed concurrently.
pub(crate) async fn unlock(
    attacher: &Attacher,
    volume: VolumeId,
    given: Passphrases,
) -> Result<DataKey, Status> {
    let (key, rewrapped) = unlock_for_attach(attacher, volume, given).await?;
    if let Some(rewrapped) = rewrapped {
        store(attacher, volume, rewrapped).await?;
    }
    Ok(key)
}

/// Like [`unlock`], but after a change of passphrase it returns the new wrapped key. The caller must [`store`]
/// that once it has attached the volume, because no other node may replace a key.
pub(crate) async fn unlock_for_attach(
    attacher: &Attacher,
    volume: VolumeId,
    given: Passphrases,
) -> Result<(DataKey, Option<WrappedKey>), Status> {
    // A stale state would accept a passphrase that has been replaced.
    attacher.node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    let state = attacher.node.meta.state();
    let Some(stored) = state.keys.get(&volume).cloned() else {
        return Err(match state.volumes.get(&volume) {
            Some(record) if !record.is_deleted() => Status::invalid_argument(format!(
                "volume {volume} is not encrypted, but a passphrase was given: omit it, or create a volume \
                 with `encrypted: \"true\"`"
            )),
            _ => refused_status(&Refused::NoVolume { volume }),
        });
    };
    let opened = runtime::spawn_blocking(move || open(&stored, given)).await;
    let opened = opened.map_err(|_| Status::internal("unwrapping the key ended unexpectedly"))?;
    let (key, mut wrapped) = opened.map_err(|error| key_status(volume, error))?;
    // The pools must have the key before any data (R30), also if an earlier call was interrupted.
    match wrapped.take_if(|wrapped| wrapped.generation == 1) {
        Some(first) => store(attacher, volume, first).await?,
        None => catalog::sync_pools_of(&attacher.pools, volume).await?,
    }
    Ok((key, wrapped))
}

/// Stores `key` in Raft and in the volume's pools.
pub(crate) async fn store(
    attacher: &Attacher,
    volume: VolumeId,
    key: WrappedKey,
) -> Result<(), Status> {
    attacher.node.proposer.propose(Command::SetKey { volume, key }, COMMAND_TIMEOUT).await?;
    catalog::sync_pools_of(&attacher.pools, volume).await
}

/// Like [`unlock`], but changes nothing. Returns `None` if the volume is not encrypted.
pub(crate) async fn unlock_for_reading(
    state: &State,
    volume: VolumeId,
    given: Option<Passphrases>,
) -> Result<Option<DataKey>, Status> {
    let Some(given) = given else {
        check_unlocked(state, volume, None)?;
        return Ok(None);
    };
    let stored = state.keys.get(&volume).cloned().ok_or_else(|| {
        Status::invalid_argument(format!("volume {volume} is not encrypted: omit the passphrase"))
    })?;
    if stored.generation == 0 {
        return Err(Status::failed_precondition(format!(
            "volume {volume} is empty: it has no key, because it was never attached"
        )));
    }
    let opened = runtime::spawn_blocking(move || open(&stored, given)).await;
    let opened = opened.map_err(|_| Status::internal("unwrapping the key ended unexpectedly"))?;
    let (key, _rewrapped) = opened.map_err(|error| key_status(volume, error))?;
    Ok(Some(key))
}

/// Returns the data key, and the wrapped key that must replace `stored`, if any. CPU-intensive.
fn open(
    stored: &WrappedKey,
    given: Passphrases,
) -> Result<(DataKey, Option<WrappedKey>), KeyError> {
    let current = Passphrase::new(given.current)?;
    let key = if stored.generation == 0 {
        DataKey::generate()?
    } else {
        match DataKey::from_wrapped(&stored.bytes, &current) {
            Err(KeyError::WrongPassphrase) if !given.previous.is_empty() => {
                DataKey::from_wrapped(&stored.bytes, &Passphrase::new(given.previous)?)?
            }
            opened => return Ok((opened?, None)),
        }
    };
    let wrapped = WrappedKey { generation: stored.generation + 1, bytes: key.wrap(&current)? };
    Ok((key, Some(wrapped)))
}

fn key_status(volume: VolumeId, error: KeyError) -> Status {
    let message = ErrorCode::VolumeLocked.tag(format!("volume {volume} stays locked: {error}"));
    match error {
        KeyError::WrongPassphrase => Status::invalid_argument(format!(
            "{message}. After a passphrase change, or for a clone or restore, also give the previous passphrase: \
             `previousPassphrase` in the Secret, or --previous-key-file"
        )),
        KeyError::Length => Status::invalid_argument(message),
        KeyError::Format | KeyError::Random => Status::internal(message),
    }
}

/// Rejects a device for an encrypted volume without its key, which would read ciphertext and write
/// plaintext.
pub(crate) fn check_unlocked(
    state: &State,
    volume: VolumeId,
    key: Option<&DataKey>,
) -> Result<(), Status> {
    if key.is_some() || !state.keys.contains_key(&volume) {
        return Ok(());
    }
    Err(Status::invalid_argument(ErrorCode::VolumeLocked.tag(format!(
        "volume {volume} stays locked: no passphrase was given. Its class must name a Secret with `passphrase` as \
         node-stage-secret and node-publish-secret; on the command line, use --key-file"
    ))))
}
