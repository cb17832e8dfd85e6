//! Makes this node a client of a volume, and then possibly its server.

use super::part::{COMMAND_TIMEOUT, Shares};
use crate::attach::{self, Users, keys};
use crate::status::CommandError;
use client::api::Passphrases;
use core::time::Duration;
use encryption::DataKey;
use metadata::{Command, Refused, Session, Share};
use std::sync::Arc;
use tonic::Status;
use types::{ErrorCode, VolumeId};

/// Begins a new session. For an encrypted volume it also returns the data key, because any client may
/// have to serve.
pub(crate) async fn join(
    shares: &Shares,
    volume: VolumeId,
    passphrases: Option<Passphrases>,
) -> Result<(Session, Option<DataKey>), Status> {
    let node = &shares.node;
    let key = match passphrases {
        Some(given) => {
            // Only the attached node may store a changed passphrase.
            let (key, _rewrapped) =
                keys::unlock_for_attach(&shares.attacher, volume, given).await?;
            Some(key)
        }
        None => {
            // A stale state could lack the volume's key, or this node's latest session.
            node.proposer.catch_up(COMMAND_TIMEOUT).await?;
            keys::check_unlocked(&node.meta.state(), volume, None)?;
            None
        }
    };
    loop {
        let session = record(shares, volume).last_session.next();
        let join = Command::JoinShare { volume, node: node.config.node, session };
        match node.proposer.propose(join, COMMAND_TIMEOUT).await {
            Ok(_) => return Ok((session, key)),
            // Another node took the number, and the local state shows that by now.
            Err(CommandError::Refused(Refused::ClientsChanged { .. })) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Attaches `volume` as its server.
///
/// # Errors
/// FAILED_PRECONDITION if `session` has ended, or another node that is up serves.
pub(crate) async fn attach(
    shares: &Arc<Shares>,
    volume: VolumeId,
    session: Session,
    key: Option<DataKey>,
) -> Result<(), Status> {
    let here = shares.node.config.node;
    let ended = Status::failed_precondition(
        ErrorCode::ShareSessionEnded
            .tag(format!("session {session} of volume {volume} has ended; stage the volume again")),
    );
    if record(shares, volume).session_of(here) != Some(session) {
        return Err(ended);
    }
    // Spawned, so that a cancelled call cannot skip the check after the attach.
    let shares = Arc::clone(shares);
    let work = runtime::spawn(async move {
        attach::attach(&shares.attacher, volume, None, key, Duration::ZERO).await?;
        if record(&shares, volume).is_served_by(here) {
            return Ok(());
        }
        // If the last session ended meanwhile, this is an ordinary attachment, which would keep all
        // future clients out.
        attach::detach(&shares.attacher, volume, Users::EvictUnlessMounted).await?;
        Err(ended)
    });
    work.await.unwrap_or_else(|_| Err(Status::internal("the attach ended unexpectedly")))
}

fn record(shares: &Shares, volume: VolumeId) -> Share {
    let state = shares.node.meta.state();
    state.volumes.get(&volume).map(|record| record.share.clone()).unwrap_or_default()
}
