//! Chooses the endpoint and backoff for each attempt of a call. This module does no I/O.

use crate::Endpoint;
use crate::api::{ReplicaStatus, Volume};
use core::time::Duration;

/// Backoff after the first failed attempt; doubles up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_millis(25);
/// Bounds the delay that a client adds to a failover.
const MAX_BACKOFF: Duration = Duration::from_millis(400);

/// Which members may answer a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The first member that does not redirect (calls marked `[leader]` or `[replica]`). It is remembered.
    Leader,
    /// Only the first endpoint (calls marked `[local]`).
    Local,
    /// The first endpoint, without retries: for calls that are not idempotent.
    Once,
    /// The first member that responds.
    Any,
}

/// The nodes that are up and have an in-sync replica of `volume`, beginning with `host`.
pub(crate) fn replica_endpoints(volume: &Volume, host: Option<&str>) -> Vec<Endpoint> {
    let mut replicas = Vec::from_iter(&volume.replicas);
    replicas.retain(|replica| replica.status() == ReplicaStatus::InSync);
    replicas.sort_by_key(|replica| Some(replica.node_name.as_str()) != host);
    replicas
        .iter()
        .filter_map(|replica| replica.control_address.parse().ok())
        .map(Endpoint::Tcp)
        .collect()
}

/// The attempts of one call.
#[derive(Debug)]
pub(crate) struct Route {
    endpoints: Vec<Endpoint>,
    next: usize,
    /// Set by a redirect, and tried once before the endpoints.
    redirect: Option<Endpoint>,
    failures: u32,
    hops: u32,
}

impl Route {
    /// `leader` is the last known leader.
    pub(crate) fn new(scope: Scope, endpoints: &[Endpoint], leader: Option<Endpoint>) -> Self {
        let (endpoints, redirect) = match scope {
            Scope::Leader => (endpoints.to_vec(), leader),
            Scope::Local | Scope::Once => (endpoints.iter().take(1).cloned().collect(), None),
            Scope::Any => (endpoints.to_vec(), None),
        };
        Self { endpoints, next: 0, redirect, failures: 0, hops: 0 }
    }

    /// Where to try now. `None` only without endpoints.
    pub(crate) fn target(&mut self) -> Option<Endpoint> {
        if let Some(endpoint) = self.redirect.take() {
            return Some(endpoint);
        }
        if self.endpoints.is_empty() {
            return None;
        }
        let endpoint = self.endpoints[self.next % self.endpoints.len()].clone();
        self.next = (self.next + 1) % self.endpoints.len();
        Some(endpoint)
    }

    /// Follows a redirect to `leader` and returns the backoff. The first two redirects are followed
    /// immediately; later ones back off, because two members may briefly point at each other.
    pub(crate) fn redirected(&mut self, leader: Endpoint) -> Duration {
        self.redirect = Some(leader);
        self.hops += 1;
        if self.hops <= 2 { Duration::ZERO } else { self.backoff() }
    }

    /// Returns the backoff after UNAVAILABLE or a transport error.
    pub(crate) fn unavailable(&mut self) -> Duration {
        self.backoff()
    }

    fn backoff(&mut self) -> Duration {
        // The backoff doubles only after every endpoint has been tried.
        let round = self.failures / u32::try_from(self.endpoints.len().max(1)).unwrap_or(1);
        self.failures += 1;
        MIN_BACKOFF.saturating_mul(1 << round.min(10)).min(MAX_BACKOFF)
    }
}
