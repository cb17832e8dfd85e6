//! Chooses the pod through which the cluster is reached.
//!
//! A plain `kubectl exec` on the DaemonSet would fail when it matters most: it keeps choosing the pod
//! on a node that is down. Several pods are therefore tried, and the first good answer is taken.

use super::own_pods::NodePod;
use anyhow::{Result, anyhow};
use futures::stream::{FuturesUnordered, StreamExt as _};
use health::kubernetes::LABEL;
use std::time::Duration;
use tokio::time::timeout;

/// Time allowed for a `kubectl exec` to start its program.
pub const EXEC_TIMEOUT: Duration = Duration::from_secs(40);
/// The most pods that are tried.
pub const MAX_PODS: usize = 5;
/// Pods tried at once. One may be on a hung node, which Kubernetes notices only much later.
const INITIAL_PODS: usize = 2;
/// If no pod has answered for this long, one more is tried.
const HEDGE_DELAY: Duration = Duration::from_secs(3);

/// Runs `attempt` on the first few `pods`. Returns the first answer of a pod that `reaches_leader`, or
/// else any answer, because a cluster without a leader has to be diagnosed and recovered.
///
/// # Errors
/// If no attempt succeeds.
pub async fn best_answer<T, Attempt: Future<Output = Result<T>>>(
    mut pods: Vec<NodePod>,
    attempt: impl Fn(NodePod) -> Attempt,
    reaches_leader: fn(&T) -> bool,
) -> Result<T> {
    pods.truncate(MAX_PODS);
    let mut waiting = pods.into_iter();
    let mut started = FuturesUnordered::new();
    for pod in waiting.by_ref().take(INITIAL_PODS) {
        started.push(attempt(pod));
    }
    let mut best = Err(anyhow!(
        "no Holdfast pod is running in this Kubernetes cluster; check with \
         `kubectl get pods --all-namespaces -l {LABEL}`"
    ));
    loop {
        match timeout(HEDGE_DELAY, started.next()).await {
            Ok(Some(Ok(answer))) if reaches_leader(&answer) => return Ok(answer),
            Ok(Some(answer)) => best = best.or(answer),
            Ok(None) => return best,
            Err(_) if best.is_ok() && waiting.len() == 0 => return best,
            Err(_) => {}
        }
        if let Some(pod) = waiting.next() {
            started.push(attempt(pod));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hung_dead_and_partitioned_pods_are_passed_over() {
        let attempt = async |pod: NodePod| match pod.name.as_str() {
            "hung" => std::future::pending().await,
            "dead" => Err(anyhow!("dead")),
            _ => Ok(pod.name),
        };
        for (names, expected) in [
            ("hung hung dead partitioned good", Some("good")),
            ("hung partitioned dead", Some("partitioned")),
            ("dead dead", None),
        ] {
            let pods =
                names.split(' ').map(|name| NodePod { name: name.into(), ..NodePod::default() });
            let best = best_answer(pods.collect(), attempt, |name| name == "good").await;
            assert_eq!(best.ok().as_deref(), expected, "{names}");
        }
    }
}
