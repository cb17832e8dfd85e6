//! Registers the plugin with kubelet. The usual sidecar cannot do it, because it removes its
//! successor's socket when two pods overlap (docs/internals/decisions/upgrades.md).

use client::Client;
use csi_common::{PLUGIN_NAME, ServeError, Socket};
use proto::registration::registration_server::{Registration, RegistrationServer};
use proto::registration::{
    InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse,
};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::{Request, Response, Status};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Keeps the plugin registered until SIGTERM. `directory` is where this process sees kubelet's
/// `plugins_registry`. On the host, the CSI socket must be `plugins/DRIVER/csi.sock` in `kubelet_dir`.
pub async fn register(client: Client, directory: PathBuf, kubelet_dir: PathBuf) {
    // Registration needs the replicator, and kubelet backs off for up to two minutes if it fails.
    while client.get_node().await.is_err() {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    while let Err(error) = serve(&directory, &kubelet_dir).await {
        tracing::error!(%error, "cannot register with kubelet; retrying");
        tokio::time::sleep(10 * RETRY_INTERVAL).await;
    }
}

async fn serve(directory: &Path, kubelet_dir: &Path) -> Result<(), ServeError> {
    // Kubelet sends the percent-encoded path as the HTTP/2 authority, and tonic accepts percent signs
    // only before an `@`.
    let socket = Socket::bind(&format!("{}/{PLUGIN_NAME}@reg.sock", directory.display())).await?;
    let endpoint = format!("{}/plugins/{PLUGIN_NAME}/csi.sock", kubelet_dir.display());
    let service = RegistrationServer::new(Plugin { endpoint });
    csi_common::run(tonic::transport::Server::builder().add_service(service), socket).await
}

struct Plugin {
    endpoint: String,
}

#[tonic::async_trait]
impl Registration for Plugin {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".into(),
            name: PLUGIN_NAME.into(),
            endpoint: self.endpoint.clone(),
            supported_versions: vec!["1.0.0".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        let RegistrationStatus { plugin_registered, error } = request.into_inner();
        if plugin_registered {
            tracing::info!("registered with kubelet");
        } else {
            tracing::error!(error, "kubelet could not register the plugin, and will retry");
        }
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}
