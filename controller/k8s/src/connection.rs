//! The Kubernetes client of every program that runs in a pod.

use crate::error::{CallError, ConnectError};
use core::net::SocketAddr;
use core::time::Duration;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::fmt::rfc2822::DateTimeParser;
use kube::config::{AuthInfo, KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use std::path::Path;
use std::sync::Arc;
use tokio::time::timeout;

/// The default timeouts are short, because a failover must not wait for an API server that is down.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The certificate of every API server has this name, but not always its own address.
const SERVICE_NAME: &str = "kubernetes.default.svc";

/// A client of one Kubernetes cluster. Clones share their connections.
#[derive(Clone)]
pub struct Kubernetes {
    pub(crate) client: Client,
    /// `None` if the client was supplied by the caller and cannot be recreated.
    config: Option<Arc<Config>>,
    call_timeout: Duration,
    /// How often the connections have been replaced; see [`Self::renewed`].
    generation: u64,
}

impl Kubernetes {
    /// Creates a client from the kubeconfig at `path`, or else from the pod's service account. No
    /// connection is opened yet.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn new(path: Option<&Path>) -> Result<Self, ConnectError> {
        Self::with_connect_timeout(path, CONNECT_TIMEOUT).await
    }

    /// Like [`Self::new`], but establishing a connection may take as long as `limit`.
    pub async fn with_connect_timeout(
        path: Option<&Path>,
        limit: Duration,
    ) -> Result<Self, ConnectError> {
        let mut config = match path {
            None => Config::incluster().map_err(ConnectError::NotInPod)?,
            Some(path) => {
                let explain =
                    |source| ConnectError::Kubeconfig { path: path.display().to_string(), source };
                let file = Kubeconfig::read_from(path).map_err(explain)?;
                let options = KubeConfigOptions::default();
                Config::from_custom_kubeconfig(file, &options).await.map_err(explain)?
            }
        };
        config.connect_timeout = Some(limit);
        Self::from_config(config)
    }

    fn from_config(config: Config) -> Result<Self, ConnectError> {
        let client =
            Client::try_from(config.clone()).map_err(|error| ConnectError::Client(error.into()))?;
        Ok(Self { config: Some(Arc::new(config)), ..Self::of(client) })
    }

    /// Wraps an existing client, for tests.
    pub fn of(client: Client) -> Self {
        Self { client, config: None, call_timeout: CALL_TIMEOUT, generation: 0 }
    }

    /// Sets the timeout of each call, which is 5 s by default.
    #[must_use]
    pub fn with_timeout(self, call_timeout: Duration) -> Self {
        Self { call_timeout, ..self }
    }

    /// A client of the same API server that presents `token`, and none of this pod's credentials.
    pub fn as_user(&self, token: &str) -> Result<Self, ConnectError> {
        let mut config = self.config.as_deref().ok_or(ConnectError::NoConfiguration)?.clone();
        config.auth_info = AuthInfo { token: Some(token.into()), ..AuthInfo::default() };
        Ok(Self::from_config(config)?.with_timeout(self.call_timeout))
    }

    /// A client with the same credentials, for the API server at `address`.
    pub fn of_server(&self, address: SocketAddr) -> Result<Self, ConnectError> {
        let mut config = self.config.as_deref().ok_or(ConnectError::NoConfiguration)?.clone();
        config.cluster_url =
            format!("https://{address}").parse().map_err(|_| ConnectError::Address(address))?;
        config.tls_server_name = Some(SERVICE_NAME.to_owned());
        Ok(Self::from_config(config)?.with_timeout(self.call_timeout))
    }

    /// Returns `next` as the generation that follows this one.
    pub fn replaced_by(&self, next: &Self) -> Self {
        Self { generation: self.generation + 1, ..next.clone() }
    }

    /// Returns a client with new connections. Those of `self` may lead to an API server that is
    /// down.
    pub fn renewed(&self) -> Self {
        let client =
            self.config.as_deref().and_then(|config| Client::try_from(config.clone()).ok());
        let client = client.unwrap_or_else(|| self.client.clone());
        Self { client, generation: self.generation + 1, ..self.clone() }
    }

    /// Increases whenever the connections are replaced. Watches of an earlier generation should be restarted.
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// The time by the API server's clock, in whole seconds, or by the local one if it reports none.
    pub async fn now(&self) -> Result<Timestamp, CallError> {
        let mut request = http::Request::new(kube::client::Body::empty());
        *request.uri_mut() = http::Uri::from_static("/version");
        let response = self.call("get version".into(), self.client.send(request)).await?;
        let date = response.headers().get(http::header::DATE);
        let time = date.and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
        Ok(time.unwrap_or_else(Timestamp::now))
    }

    /// Whether an API group is installed, such as `snapshot.storage.k8s.io`.
    pub async fn has_group(&self, name: &str) -> Result<bool, CallError> {
        let list = self.call("list API groups".into(), self.client.list_api_groups()).await?;
        Ok(list.groups.iter().any(|group| group.name == name))
    }

    /// Sends a request, and returns the body of the response.
    pub(crate) async fn send(
        &self,
        call: String,
        request: http::Request<Vec<u8>>,
    ) -> Result<String, CallError> {
        self.call(call, self.client.request_text(request)).await
    }

    async fn call<T>(
        &self,
        call: String,
        work: impl Future<Output = kube::Result<T>>,
    ) -> Result<T, CallError> {
        match timeout(self.call_timeout, work).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(kube::Error::Api(status))) => Err(CallError::Refused { call, status }),
            Ok(Err(error)) => Err(CallError::Transport { call, source: Box::new(error) }),
            Err(_) => Err(CallError::Timeout { call, limit: self.call_timeout }),
        }
    }
}
