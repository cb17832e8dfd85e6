//! The Losses service.

use super::{ControlService, validate};
use crate::access::audit;
use crate::attach;
use client::api::losses_server::Losses;
use client::api::{LocateLossRequest, LocateLossResponse};
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl Losses for ControlService {
    async fn locate_loss(
        &self,
        request: Request<LocateLossRequest>,
    ) -> Result<Response<LocateLossResponse>, Status> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let volume = validate::volume_id(&request.get_ref().volume_id)?;
        attach::locate_loss(&self.0.attacher, volume).await.map(Response::new)
    }
}
