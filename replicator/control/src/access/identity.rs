//! Keeps a copy of a node, such as a cloned virtual machine, from taking the identity of the node
//! that is running (R34, docs/internals/decisions/membership.md).
//!
//! A copy has the same id, certificate and pools, and differs only in its address. A node may also
//! change its address, but then nothing answers as that node at the former one. So a claim from a
//! new address is accepted only after the former address has been asked.

use crate::config::Config;
use crate::node::Node;
use client::api::ClaimIdentityRequest;
use client::{Endpoint, RUNNING_AT};
use core::net::SocketAddr;
use core::time::Duration;
use credentials::Credentials;
use runtime::{Instant, sleep};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use thiserror::Error;
use tokio::sync::watch;
use tonic::Status;
use types::NodeId;

/// How long the former address has to answer. Shorter than the timeout of the heartbeat that waits.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a daemon that starts at a new address, or was refused, waits for its former address to answer.
const OWN_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A node keeps its address for this long after its last message, even if it answers no probe. The
/// time spans three heartbeats, and is too short to have a node that has moved marked as down.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a refused daemon reminds the running node of itself.
const REMINDER_INTERVAL: Duration = Duration::from_secs(2);
/// A duplicate counts as stopped after this long without a reminder.
const REMINDER_TIMEOUT: Duration = Duration::from_secs(10);
/// The most duplicates of this node that are reported.
const MAX_DUPLICATES: usize = 8;

/// A process claims to be a node that is running elsewhere.
#[derive(Clone, Copy, Debug, Error)]
#[error(
    "node {node} is already running at {running_at}, so the replicator at {address} is refused as a \
     copy of it; stop one of the two machines, and see docs/tasks/recover/copied-node.md"
)]
pub struct Duplicate {
    pub node: NodeId,
    /// The control address of the process that is refused.
    pub address: SocketAddr,
    /// The control address of the process that keeps the identity.
    pub running_at: SocketAddr,
}

impl Duplicate {
    /// All that a refused daemon still does: it has the running node report it. It does not exit,
    /// because it would be restarted until it met a restart of that node, and then take its place.
    pub async fn stay_refused(self, config: &Config, credentials: Option<Credentials>) -> ! {
        tracing::error!("{self}");
        let client = config.client(credentials).with_deadline(OWN_PROBE_TIMEOUT);
        client.set_endpoints(vec![Endpoint::Tcp(self.running_at)]);
        let claim =
            ClaimIdentityRequest { node: self.node.0, control_address: self.address.to_string() };
        loop {
            let _ = client.claim_identity(claim.clone()).await;
            sleep(REMINDER_INTERVAL).await;
        }
    }
}

impl From<Duplicate> for Status {
    fn from(duplicate: Duplicate) -> Self {
        let mut status = Self::already_exists(duplicate.to_string());
        if let Ok(address) = duplicate.running_at.to_string().parse() {
            status.metadata_mut().insert(RUNNING_AT, address);
        }
        status
    }
}

/// The address in the refusal of a duplicate; `None` for any other error.
fn running_at(error: &client::Error) -> Option<SocketAddr> {
    let client::Error::Status { status, .. } = error else { return None };
    status.metadata().get(RUNNING_AT)?.to_str().ok()?.parse().ok()
}

/// The address from which another node's messages are accepted.
#[derive(Clone, Copy)]
struct Accepted {
    address: SocketAddr,
    heard: Instant,
    /// The address in the node's record at that time. A later record overrules this entry.
    recorded: Option<SocketAddr>,
}

/// Which process runs as which node, as far as this daemon knows.
pub(crate) struct Identities {
    node: Arc<Node>,
    accepted: Mutex<BTreeMap<NodeId, Accepted>>,
    /// The processes that claim to be this node, and when they last did.
    duplicates: Mutex<BTreeMap<SocketAddr, Instant>>,
    /// Set once this daemon is known to be the duplicate.
    refusal: watch::Sender<Option<Duplicate>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Identities {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            accepted: Mutex::default(),
            duplicates: Mutex::default(),
            refusal: watch::Sender::default(),
        }
    }

    /// Checks a message in which `node` names its control `address`, before it has any effect.
    ///
    /// # Errors
    /// ALREADY_EXISTS for a duplicate. UNAVAILABLE while it is unclear whether the node has moved.
    pub(crate) async fn admit(&self, node: NodeId, address: SocketAddr) -> Result<(), Status> {
        if node == self.node.config.node {
            return Ok(self.defend(node, address)?);
        }
        let recorded = self
            .node
            .meta
            .state()
            .nodes
            .get(&node)
            .and_then(|record| record.control_address.parse().ok());
        let former = self.last_accepted(node, recorded).map(|entry| entry.address).or(recorded);
        if let Some(former) = former.filter(|former| *former != address) {
            self.probe(node, address, former, PROBE_TIMEOUT).await?;
            // Read again, because the node may have been heard from during the probe.
            if let Some(entry) = self.last_accepted(node, recorded)
                && entry.address != address
                && entry.heard.elapsed() < SILENCE_TIMEOUT
            {
                let message = format!("node {node} was at {} a moment ago", entry.address);
                return Err(Status::unavailable(message));
            }
            tracing::info!(%node, %former, %address, "a node has changed its address");
        }
        lock(&self.accepted).insert(node, Accepted { address, heard: Instant::now(), recorded });
        Ok(())
    }

    /// The entry of `node`, unless its record has since changed to another address, `recorded`.
    fn last_accepted(&self, node: NodeId, recorded: Option<SocketAddr>) -> Option<Accepted> {
        let accepted = lock(&self.accepted).get(&node).copied();
        accepted.filter(|entry| entry.recorded == recorded || Some(entry.address) == recorded)
    }

    /// Answers the claim of the process at `address` to be `node`.
    ///
    /// # Errors
    /// If this daemon is that node.
    pub(crate) fn defend(&self, node: NodeId, address: SocketAddr) -> Result<(), Duplicate> {
        if node != self.node.config.node
            || address == self.node.config.control_address
            || self.refusal.borrow().is_some()
        {
            return Ok(());
        }
        let duplicate = Duplicate { node, address, running_at: self.node.config.control_address };
        let mut duplicates = lock(&self.duplicates);
        duplicates.retain(|_, heard| heard.elapsed() < REMINDER_TIMEOUT);
        let is_known = duplicates.contains_key(&address);
        if is_known || duplicates.len() < MAX_DUPLICATES {
            duplicates.insert(address, Instant::now());
            if !is_known {
                tracing::warn!("{duplicate}");
            }
        }
        Err(duplicate)
    }

    /// The control addresses of the running duplicates of this node.
    pub(crate) fn duplicates(&self) -> Vec<String> {
        let duplicates = lock(&self.duplicates);
        let running = duplicates.iter().filter(|(_, heard)| heard.elapsed() < REMINDER_TIMEOUT);
        running.map(|(address, _)| address.to_string()).collect()
    }

    /// Asks the address that this node has in its own `record`, if it has another one now. Call it
    /// before anything is sent: a copy of the only voter needs no other node to lead.
    ///
    /// # Errors
    /// If the node is still running there.
    pub(crate) async fn check_move(&self, record: &metadata::Node) -> Result<(), Duplicate> {
        match record.control_address.parse() {
            Ok(former) if former != self.node.config.control_address => {
                self.probe(
                    self.node.config.node,
                    self.node.config.control_address,
                    former,
                    OWN_PROBE_TIMEOUT,
                )
                .await
            }
            _ => Ok(()),
        }
    }

    /// Takes note if `error`, from the leader, refuses this daemon as a duplicate.
    pub(crate) fn observe(&self, error: &client::Error) {
        if let Some(running_at) = running_at(error) {
            let duplicate = Duplicate {
                node: self.node.config.node,
                address: self.node.config.control_address,
                running_at,
            };
            self.refusal.send_replace(Some(duplicate));
        }
    }

    /// Completes when the leader has refused this daemon.
    pub(crate) async fn refused(&self) -> Duplicate {
        let mut refusal = self.refusal.subscribe();
        loop {
            if let Some(duplicate) = *refusal.borrow_and_update() {
                return duplicate;
            }
            // `self` has the sender, so this cannot fail.
            let _ = refusal.changed().await;
        }
    }

    /// Fails if `node`, which the process at `address` claims to be, answers at `former`.
    async fn probe(
        &self,
        node: NodeId,
        address: SocketAddr,
        former: SocketAddr,
        timeout: Duration,
    ) -> Result<(), Duplicate> {
        let client = self.node.client_at(former, timeout);
        let claim = ClaimIdentityRequest { node: node.0, control_address: address.to_string() };
        match client.claim_identity(claim).await.err().as_ref().and_then(running_at) {
            Some(running_at) => Err(Duplicate { node, address, running_at }),
            None => Ok(()),
        }
    }
}
