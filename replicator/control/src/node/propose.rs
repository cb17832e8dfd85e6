//! Sends commands to the Raft leader, local or remote, and retries until the outcome is known.

use crate::raft::MetaHandle;
use crate::status::CommandError;
use client::{Client, Endpoint};
use core::net::SocketAddr;
use core::time::Duration;
use metadata::{CodecError, Command, Done, Outcome, ProposeError, State, Suspension};
use policy::authorization::{Denial, denial};
use runtime::{Instant, timeout_at};
use std::collections::{BTreeMap, BTreeSet};
use tonic::Request;
use types::plant::{Bug, planted};
use types::{NodeId, SnapshotId};

/// Timeout of one ISR change. After it the engine decides again (R4), because the replica that was
/// to leave may be back, and one that was to stay may be gone.
pub(crate) const ISR_CHANGE: Duration = Duration::from_secs(1);
/// Timeout of one attempt, after which the leader is looked up again. The command may still be
/// applied, which is why every command is idempotent.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1500);
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// Why one attempt to commit a command has no outcome. It becomes the reason of [`CommandError::Unknown`].
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error("timed out before the first attempt")]
    NotAttempted,
    #[error("this node is no longer the leader")]
    NoLongerLeader,
    #[error("this node has yet to rejoin the cluster: {0}")]
    Suspended(Suspension),
    #[error("the proposal was not committed in time")]
    TimedOut,
    #[error("the leader that answered is from before a forced recovery")]
    EarlierGeneration,
    #[error(transparent)]
    Local(#[from] ProposeError),
    #[error(transparent)]
    Remote(#[from] client::Error),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

impl From<AttemptError> for CommandError {
    fn from(error: AttemptError) -> Self {
        Self::Unknown { reason: error.to_string() }
    }
}

/// Proposes commands locally or through the leader; cheap to clone.
#[derive(Clone)]
pub struct Proposer {
    node: NodeId,
    meta: MetaHandle,
    client: Client,
    /// Addresses from the configuration, needed until the state knows the nodes.
    configured: BTreeMap<NodeId, SocketAddr>,
}

impl Proposer {
    /// Creates the proposer of `node`. `configured` are the peers in the configuration.
    #[must_use]
    pub fn new(
        node: NodeId,
        client: Client,
        meta: MetaHandle,
        configured: BTreeMap<NodeId, SocketAddr>,
    ) -> Self {
        Self { node, meta, client, configured }
    }

    /// Returns a proposer that passes on the mandate of an administrator's `request` ([`client::mandate`]).
    #[must_use]
    pub fn on_behalf_of<T>(&self, request: &Request<T>) -> Self {
        let mandate = request.metadata().get(client::mandate::KEY).cloned();
        Self { client: self.client.with_mandate(mandate), ..self.clone() }
    }

    /// A client of the other members that tries the leader first.
    #[must_use]
    pub fn peers(&self, deadline: Duration) -> Client {
        let members = members(&self.meta.state());
        let leader = self.meta.leader();
        let leader = leader.and_then(|id| members.get(&id).or_else(|| self.configured.get(&id)));
        self.client.set_leader(leader.copied().map(Endpoint::Tcp));
        let state = self.meta.state();
        let mut configured = self.configured.clone();
        configured.retain(|id, _| !state.removed_nodes.contains(id));
        let others = others(self.node, [&configured, &members]);
        self.client.set_endpoints(others.into_iter().map(Endpoint::Tcp).collect());
        let generation = (state.applied > 0).then(|| state.lineage.generation());
        self.client.with_deadline(deadline).in_generation(generation)
    }

    /// Whether this node believes that it is the leader.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.meta.leader() == Some(self.node)
    }

    /// Proposes `command`, retrying across leader changes, and waits until it is applied locally.
    ///
    /// # Errors
    /// [`CommandError::Refused`] if it was applied and refused. [`CommandError::Unknown`] if the
    /// outcome is unknown, or not applied locally, after `within`.
    pub async fn propose(&self, command: Command, within: Duration) -> Result<Done, CommandError> {
        let deadline = Instant::now() + within;
        let (index, outcome) = self.commit(command, deadline).await?;
        if planted(Bug::AnswerBeforeApplied) {
            return Ok(outcome?);
        }
        once_applied(self.meta.wait_applied(index), deadline, outcome).await
    }

    /// Like [`Self::propose`], but returns the command's index and outcome as soon as the leader has
    /// them. The local state may still be older.
    pub(crate) async fn commit(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<(u64, Outcome), CommandError> {
        let mut last_error = AttemptError::NotAttempted;
        while Instant::now() < deadline {
            // The new leader would refuse the command. The caller's client repeats its call there.
            if self.is_for_leader(&command)
                && self.meta.leader().is_some_and(|leader| leader != self.node)
            {
                return Err(AttemptError::NoLongerLeader.into());
            }
            let attempt = deadline.min(Instant::now() + ATTEMPT_TIMEOUT);
            match self.attempt(&command, attempt).await {
                Ok(committed) => return Ok(committed),
                Err(error) => last_error = error,
            }
            runtime::sleep_until(deadline.min(Instant::now() + RETRY_BACKOFF)).await;
        }
        Err(last_error.into())
    }

    /// Proposes a decision that this node made as the leader. It is never forwarded, because a new
    /// leader must decide for itself (R6).
    ///
    /// # Errors
    /// As [`Self::propose`]; [`CommandError::Unknown`] also if this node is not the leader.
    pub async fn decide(&self, command: Command, within: Duration) -> Result<Done, CommandError> {
        let deadline = Instant::now() + within;
        let (index, outcome) = self.attempt_here(command, deadline).await?;
        once_applied(self.meta.wait_applied(index), deadline, outcome).await
    }

    /// Waits until everything committed before this call is applied locally. A daemon starts from
    /// an older state than its predecessor had, and a command whose response was lost may be
    /// applied late.
    ///
    /// # Errors
    /// [`CommandError::Unknown`] after `within`.
    pub async fn catch_up(&self, within: Duration) -> Result<(), CommandError> {
        // No snapshot has this id, so the command is a no-op.
        let nothing = Command::AbortSnapshot { snapshot: SnapshotId::default() };
        match self.propose(nothing, within).await {
            Ok(_) | Err(CommandError::Refused(_)) => Ok(()),
            Err(unknown) => Err(unknown),
        }
    }

    /// Whether this node may propose `command` only while it is the leader.
    fn is_for_leader(&self, command: &Command) -> bool {
        let denial = denial(&self.meta.state(), self.node, command);
        matches!(denial, Some(Denial::LeaderOnly | Denial::Administrative))
    }

    async fn attempt_here(
        &self,
        command: Command,
        until: Instant,
    ) -> Result<(u64, Outcome), AttemptError> {
        match timeout_at(until, self.meta.propose(command)).await {
            Ok(answer) => Ok(answer?),
            Err(_) => Err(AttemptError::TimedOut),
        }
    }

    async fn attempt(
        &self,
        command: &Command,
        until: Instant,
    ) -> Result<(u64, Outcome), AttemptError> {
        if let Some(reason) = self.meta.raft_status().suspended {
            return Err(AttemptError::Suspended(reason));
        }
        if self.leads() {
            return self.attempt_here(command.clone(), until).await;
        }
        if self.is_for_leader(command) {
            return Err(AttemptError::NoLongerLeader);
        }
        let command = metadata::encode(command)?;
        let client = self.peers(until.saturating_duration_since(Instant::now()));
        let answer = client.propose(command).await?;
        // Such an index would pass for applied, although this node will never apply it (R32).
        if metadata::generation::of(answer.index)
            < metadata::generation::of(self.meta.state().applied)
        {
            return Err(AttemptError::EarlierGeneration);
        }
        let outcome = metadata::decode(&answer.outcome)?;
        Ok((answer.index, outcome))
    }

    /// The state, at least as new as everything committed when this was called.
    ///
    /// # Errors
    /// If this node is not the leader or has no quorum.
    pub async fn leader_state(&self) -> Result<std::sync::Arc<State>, ProposeError> {
        let index = self.meta.read_index().await?;
        self.meta.wait_applied(index).await?;
        Ok(self.meta.state())
    }
}

fn members(state: &State) -> BTreeMap<NodeId, SocketAddr> {
    let nodes = state.nodes.values();
    nodes.filter_map(|node| Some((node.node, node.control_address.parse().ok()?))).collect()
}

/// All known addresses of the other nodes. If every address has changed, only the configuration has
/// the new ones: the state is updated only after heartbeats have reached a leader.
fn others(here: NodeId, known: [&BTreeMap<NodeId, SocketAddr>; 2]) -> BTreeSet<SocketAddr> {
    let others = known.into_iter().flatten().filter(|(node, _)| **node != here);
    others.map(|(_, address)| *address).collect()
}

/// Returns a committed command's outcome once it is applied locally. Callers read the state next,
/// and an older state could tell an engine that a replica is outside the ISR when it is inside.
async fn once_applied(
    applied: impl Future<Output = Result<(), ProposeError>>,
    deadline: Instant,
    outcome: Outcome,
) -> Result<Done, CommandError> {
    let reason = match timeout_at(deadline, applied).await {
        Ok(Ok(())) => return Ok(outcome?),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the command is committed, but is not applied on this node yet".to_owned(),
    };
    Err(CommandError::Unknown { reason })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use core::future::{pending, ready};

    fn soon() -> Instant {
        Instant::now() + Duration::from_millis(20)
    }

    #[tokio::test]
    async fn outcome_is_unknown_until_applied_locally() {
        let unknown = once_applied(pending(), soon(), Ok(Done::Ok)).await;
        assert!(matches!(unknown, Err(CommandError::Unknown { .. })), "{unknown:?}");
        let down = ready(Err(ProposeError::Shutdown));
        let unknown = once_applied(down, soon(), Ok(Done::Ok)).await;
        assert!(matches!(unknown, Err(CommandError::Unknown { .. })), "{unknown:?}");
        let known = once_applied(ready(Ok(())), soon(), Ok(Done::Ok)).await;
        assert!(matches!(known, Ok(Done::Ok)), "{known:?}");
    }

    #[test]
    fn peers_are_tried_at_their_recorded_and_configured_addresses() {
        let [old, new, same, own] =
            [1, 2, 3, 4].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let configured = BTreeMap::from([(NodeId(1), own), (NodeId(2), new), (NodeId(3), same)]);
        let members = BTreeMap::from([(NodeId(2), old), (NodeId(3), same)]);
        let asked = others(NodeId(1), [&configured, &members]);
        assert_eq!(asked, BTreeSet::from([old, new, same]));
    }
}
