//! From a passphrase to the data key of a volume. Neither leaves this node: Raft gets the wrapped key.

use super::node::{Node, peer};
use super::status::refused_status;
use client::api::Passphrases;
use core::time::Duration;
use encryption::{DataKey, KeyError, Passphrase};
use metadata::{Command, NodeStatus, Refused, State, WrappedKey};
use tonic::Status;
use types::VolumeId;

/// How long one command may take through changes of the leader.
const COMMAND: Duration = Duration::from_secs(15);
/// How long a node may take to say what it can.
const ASK: Duration = Duration::from_secs(5);

/// The data key of `volume`, made now if it has none. When this returns Raft has it, wrapped by the current passphrase.
///
/// # Errors
/// INVALID_ARGUMENT if the volume is plain, or neither passphrase is its own; ABORTED if somebody else set the key meanwhile.
pub(super) async fn unlock(
    node: &Node,
    volume: VolumeId,
    given: Passphrases,
) -> Result<DataKey, Status> {
    // An old state would take a passphrase that was replaced.
    node.proposer.catch_up(COMMAND).await?;
    let state = node.meta.state();
    let Some(stored) = state.keys.get(&volume).cloned() else {
        return Err(match state.volumes.get(&volume) {
            Some(record) if !record.is_deleted() => Status::invalid_argument(format!(
                "volume {volume} is not encrypted, but a passphrase was given: leave that out, or make a volume \
                 with `encrypted: \"true\"`"
            )),
            _ => refused_status(&Refused::NoVolume { volume }),
        });
    };
    let opened = tokio::task::spawn_blocking(move || open(&stored, given)).await;
    let opened = opened.map_err(|_| Status::internal("unwrapping the key ended unexpectedly"))?;
    let (key, wrapped) = opened.map_err(|error| key_status(volume, error))?;
    if let Some(key) = wrapped {
        // Committed before anything is written with it.
        node.proposer.propose(Command::SetKey { volume, key }, COMMAND).await?;
    }
    Ok(key)
}

/// The data key, and what has to be stored in place of `stored`, if anything. Slow.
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
    let message = format!("volume {volume} stays locked: {error}");
    match error {
        KeyError::WrongPassphrase => Status::invalid_argument(format!(
            "{message}. After a change, or for a copy of another volume, also give the former one: \
             `previousPassphrase` in the Secret, or --previous-key-file"
        )),
        KeyError::Length => Status::invalid_argument(message),
        KeyError::Format | KeyError::Random => Status::internal(message),
    }
}

/// Refuses a device of an encrypted volume without its key: that would show ciphertext, and store plaintext.
pub(super) fn check_unlocked(
    state: &State,
    volume: VolumeId,
    key: Option<&DataKey>,
) -> Result<(), Status> {
    if key.is_some() || !state.keys.contains_key(&volume) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "volume {volume} stays locked: no passphrase was given. Its class must name a Secret with `passphrase` as \
         node-stage-secret and node-publish-secret; by hand: --key-file"
    )))
}

/// Refuses the first encrypted volume while an older node is up: that would stop at the command, which it cannot read.
pub(super) async fn check_versions(node: &Node, state: &State) -> Result<(), Status> {
    if !state.keys.is_empty() {
        return Ok(());
    }
    let up = state.nodes.values().filter(|other| other.status == NodeStatus::Up);
    let asked = up.map(|metadata::Node { node: other, name, .. }| async move {
        match peer(node, *other, ASK)?.get_node().await {
            Ok(answer) if answer.encrypts => Ok(()),
            Ok(_) => Err(Status::failed_precondition(format!(
                "node {name} knows no encrypted volumes: update all nodes first"
            ))),
            Err(error) => Err(Status::unavailable(format!(
                "node {name} does not say whether it knows encrypted volumes: {error}"
            ))),
        }
    });
    futures::future::try_join_all(asked).await.map(drop)
}
