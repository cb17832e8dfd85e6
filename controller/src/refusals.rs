//! Finds out whether Kubernetes refuses guards or movers. That would otherwise show only in a drain
//! that does not wait, or a backup that does not run.

use core::time::Duration;
use k8s::{CallError, PodRole, Published, Refusals};
use tokio::sync::watch;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// Keeps the record of refusals current for `roles`. `here` is the name of this node. Never returns.
pub async fn record(
    seen: watch::Receiver<Published>,
    namespace: String,
    here: String,
    roles: Vec<PodRole>,
) {
    let mut refused_before = Vec::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        let refusals = Refusals::new(seen.borrow().kubernetes.clone(), namespace.clone());
        let Ok(mut refused) = refused_roles(&refusals, &here, &roles).await else { continue };
        // One refusal may come from a webhook that is restarting, or from an update that is under way.
        let refused_now = refused.iter().map(|(role, _)| *role).collect();
        refused.retain(|(role, _)| refused_before.contains(role));
        refused_before = refused_now;
        if let Err(error) = refusals.write(refused).await
            && !error.is_conflict()
        {
            tracing::warn!(%error, "cannot record whether guards and movers are refused");
        }
    }
}

/// Fails if the API server does not answer.
async fn refused_roles(
    refusals: &Refusals,
    here: &str,
    roles: &[PodRole],
) -> Result<Vec<(PodRole, String)>, CallError> {
    let mut refused = Vec::new();
    for role in roles {
        match refusals.try_to_create(*role, here).await {
            Ok(()) => {}
            Err(CallError::Refused { status, .. }) => refused.push((*role, status.message)),
            Err(error) => return Err(error),
        }
    }
    Ok(refused)
}
