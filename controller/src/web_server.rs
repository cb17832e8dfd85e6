//! Starts the web UI from the `--web…` flags (docs/tasks/operate/publish-web-ui.md).

use anyhow::{Context as _, Result};
use client::Client;
use core::net::SocketAddr;
use k8s::Kubernetes;
use monitor::Monitor;
use std::path::PathBuf;
use std::sync::Arc;
use web::{Listener, Login, Site};

/// The flags `--web…`.
#[derive(Debug)]
pub struct WebServer {
    /// Loopback address for plain HTTP.
    pub plain: Option<SocketAddr>,
    /// Any address for plain HTTP.
    pub behind_proxy: Option<SocketAddr>,
    /// Address for TLS. Requires `certificate`.
    pub tls: Option<SocketAddr>,
    /// Directory with `tls.crt` and `tls.key`.
    pub certificate: Option<PathBuf>,
    /// File with the login token. Without it, Kubernetes authenticates users.
    pub token: Option<PathBuf>,
    /// `None` uses the pod's service account.
    pub kubeconfig: Option<PathBuf>,
}

impl WebServer {
    /// Starts serving the web UI of `cluster`, if an address is configured.
    ///
    /// # Errors
    /// The error names the flag that is missing or invalid.
    pub async fn start(self, cluster: &Client, monitor: Monitor) -> Result<()> {
        let mut listeners = Vec::new();
        if let Some(address) = self.plain {
            listeners.push(Listener::bind(address, None).await.context("--web")?);
        }
        if let Some(address) = self.behind_proxy {
            listeners.push(Listener::behind_proxy(address).await.context("--web-behind-proxy")?);
        }
        if let Some(address) = self.tls {
            let certificate = self.certificate.context("--web-tls needs --web-certificate")?;
            listeners.push(Listener::bind(address, Some(certificate)).await.context("--web-tls")?);
        }
        if listeners.is_empty() {
            return Ok(());
        }
        let login = match &self.token {
            Some(path) => Login::by_file(path).context("--web-token")?,
            None => {
                let kubernetes = Kubernetes::new(self.kubeconfig.as_deref()).await;
                Login::by_kubernetes(
                    kubernetes.context("the web UI needs Kubernetes or --web-token")?,
                )
            }
        };
        let site = Site::start(cluster.clone(), monitor, login);
        for listener in listeners {
            tokio::spawn(listener.serve(Arc::clone(&site)));
        }
        Ok(())
    }
}
