//! Creates the claim and the pod of a class, and waits until the pod runs or cannot.

use super::failure::Failure;
use super::manifests::Manifests;
use crate::connection::kubectl::Kubectl;
use crate::provisioning::last_warning;
use anyhow::Result;
use health::kubernetes::{container_statuses, has_terminated, pod_phase, volume_name};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const NOT_PROVISIONED: &str = "its claim was not provisioned";
/// The reasons for which a container waits when its image cannot be had.
const IMAGE_ERRORS: [&str; 3] = ["ImagePullBackOff", "InvalidImageName", "ErrImageNeverPull"];

#[derive(Debug, PartialEq)]
enum State {
    Running { volume: String },
    Waiting(Failure),
    Failed(Failure),
}

/// Returns the name of the PersistentVolume. `on_wait` is told each new reason for waiting.
pub async fn start(
    kubectl: &Kubectl,
    manifests: &Manifests<'_>,
    name: &str,
    class: &str,
    timeout: Duration,
    on_wait: impl Fn(&str),
) -> Result<String, Failure> {
    let claim = kubectl.query_create(&manifests.claim(name, class)).await;
    claim.map_err(|error| Failure::of("Kubernetes has refused its claim", &error))?;
    let pod = kubectl.query_create(&manifests.pod(name)).await;
    pod.map_err(|error| Failure::of("Kubernetes has refused its pod", &error))?;

    let deadline = Instant::now() + timeout;
    let mut shown = String::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let obstacle = match observe(kubectl, manifests.namespace, name).await {
            Ok(State::Running { volume }) => return Ok(volume),
            Ok(State::Failed(failure)) => return Err(failure),
            Ok(State::Waiting(obstacle)) => obstacle,
            Err(error) => Failure::of("its pod could not be observed", &error),
        };
        if Instant::now() > deadline {
            let reason =
                format!("{} within {} s (--start-timeout)", obstacle.reason, timeout.as_secs());
            return Err(Failure { reason, ..obstacle });
        }
        if obstacle.detail != shown {
            on_wait(&obstacle.detail);
            shown = obstacle.detail;
        }
    }
}

async fn observe(kubectl: &Kubectl, namespace: &str, name: &str) -> Result<State> {
    // A claim is bound before its pod runs, so the pod is read first. Both have the same name.
    let pod: Pod = kubectl.namespaced(namespace).query(name).await?;
    let claim: PersistentVolumeClaim = kubectl.namespaced(namespace).query(name).await?;
    // The scheduler only repeats that a claim is not bound, so the claim's own warning comes first.
    let mut warning = None;
    if volume_name(&claim).is_empty() {
        warning = last_warning(kubectl, &claim).await;
    }
    if warning.is_none() {
        warning = last_warning(kubectl, &pod).await;
    }
    Ok(state(&pod, &claim, warning.unwrap_or_else(|| "no warning yet".into())))
}

/// `detail` is Kubernetes' explanation for a pod that does not run.
fn state(pod: &Pod, claim: &PersistentVolumeClaim, detail: String) -> State {
    if pod_phase(pod) == "Running" {
        return State::Running { volume: volume_name(claim).to_owned() };
    }
    if volume_name(claim).is_empty() {
        // A driver repeats this answer, unlike a timeout or a lack of space.
        if detail.contains("code = InvalidArgument") {
            let reason =
                format!("{NOT_PROVISIONED}, because the driver rejects the class or the size");
            return State::Failed(Failure::new(reason, detail));
        }
        return State::Waiting(Failure::new(NOT_PROVISIONED, detail));
    }
    let mut reasons = container_statuses(pod)
        .filter_map(|status| status.state.as_ref()?.waiting.as_ref()?.reason.as_deref());
    if reasons.any(|reason| IMAGE_ERRORS.contains(&reason)) {
        let reason = "the toolbox image cannot be pulled; pass --image or --pull-secret";
        State::Failed(Failure::new(reason, detail))
    } else if has_terminated(pod) {
        State::Failed(Failure::new("its pod has ended at once", detail))
    } else {
        State::Waiting(Failure::new("its pod did not start", detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drivers_message_stays_out_of_the_reason() {
        for (code, is_final) in [("InvalidArgument", true), ("DeadlineExceeded", false)] {
            let message = format!("rpc error: code = {code} desc = nas1 (10.0.0.7)");
            let failure =
                match state(&Pod::default(), &PersistentVolumeClaim::default(), message.clone()) {
                    State::Failed(failure) if is_final => failure,
                    State::Waiting(failure) if !is_final => failure,
                    other => panic!("{code}: {other:?}"),
                };
            assert_eq!(failure.detail, message);
            assert!(!failure.reason.contains("nas1"), "{failure:?}");
        }
    }
}
