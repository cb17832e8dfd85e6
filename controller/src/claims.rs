//! Serves `claims.proto`: reads claims and emits Events for the CSI controller plugin.

use client::backup::RESTORE_ANNOTATION;
use k8s::Published;
use k8s::{EventSpec, EventTarget, Kubernetes};
use k8s_openapi::jiff::Timestamp;
use proto::claims::claims_server::Claims;
use proto::claims::{ClaimEvent, EmitEventResponse, GetClaimRequest, NewClaim};
use tokio::sync::watch;
use tonic::{Request, Response, Status};

/// Uses the failover controller's connection to Kubernetes, which is replaced when it breaks.
pub struct ClaimsService {
    pub seen: watch::Receiver<Published>,
    /// The name of this node.
    pub here: String,
}

impl ClaimsService {
    fn kubernetes(&self) -> Kubernetes {
        self.seen.borrow().kubernetes.clone()
    }
}

#[tonic::async_trait]
impl Claims for ClaimsService {
    async fn get_claim(
        &self,
        request: Request<GetClaimRequest>,
    ) -> Result<Response<NewClaim>, Status> {
        let GetClaimRequest { namespace, name } = request.into_inner();
        let kubernetes = self.kubernetes();
        let claim = kubernetes.new_claim(&namespace, &name).await.map_err(unavailable)?;
        let claim =
            claim.ok_or_else(|| Status::not_found("the claim or its class no longer exists"))?;
        if claim.annotations.contains_key(RESTORE_ANNOTATION) {
            let temporary = backup_controller::temporary_claims(&kubernetes, &namespace).await;
            if !temporary.map_err(unavailable)?.contains(&name) {
                return Err(Status::invalid_argument(format!(
                    "the annotation {RESTORE_ANNOTATION} is only for claims that Holdfast creates; \
                     remove it, and restore with a BackupSource"
                )));
            }
        }
        Ok(Response::new(claim))
    }

    async fn emit_event(
        &self,
        request: Request<ClaimEvent>,
    ) -> Result<Response<EmitEventResponse>, Status> {
        let ClaimEvent { namespace, name, uid, reason, text } = request.into_inner();
        let subject = EventTarget::Claim(namespace, name, uid);
        let event = EventSpec { subject, reason: reason.into(), text, warning: false };
        self.kubernetes().emit(&event, &self.here, Timestamp::now()).await.map_err(unavailable)?;
        Ok(Response::new(EmitEventResponse {}))
    }
}

fn unavailable(error: impl Into<anyhow::Error>) -> Status {
    Status::unavailable(format!("{:#}", error.into()))
}
