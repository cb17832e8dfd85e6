//! Finishes a CA rotation. Each process checks for itself that no member still needs the previous CA.

use crate::{Client, Endpoint};
use core::time::Duration;
use credentials::Credentials;
use tokio::task::JoinSet;
use types::NodeId;

/// How long a node may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Calls each of `members` (id and control address) while trusting only the new CA. If all respond
/// and the list is known to be `complete`, stops trusting the previous CA. Returns whether this
/// call finished the rotation.
pub async fn try_finish(
    credentials: &Credentials,
    members: Vec<(NodeId, String)>,
    complete: bool,
) -> bool {
    let Some(identity) = credentials.current() else { return false };
    if !credentials.is_rotating_ca() {
        return false;
    }
    let Ok(identity) = identity.without_previous_ca() else { return false };
    let strict = Credentials::fixed(identity.clone());
    let mut calls = JoinSet::new();
    for (node, address) in members {
        let endpoint = address.parse::<Endpoint>();
        let client =
            Client::of(endpoint.into_iter().collect()).with_credentials(Some(strict.clone()));
        calls.spawn(async move {
            let answer = client.with_deadline(RESPONSE_TIMEOUT).get_node().await;
            answer.is_ok_and(|answer| answer.node == node.0)
        });
    }
    let responded = calls.join_all().await;
    if responded.contains(&false) || !complete {
        return false;
    }
    if let Err(error) = credentials.finish_ca_rotation(identity.ca()).await {
        tracing::warn!(%error, "cannot finish the CA rotation; the previous CA is still trusted");
    }
    !credentials.is_rotating_ca()
}
