//! Keeps a command connected to a Kubernetes cluster: it replaces a relay that has ended or is silent, and
//! renews the user's certificate.

use super::certificate;
use super::hedge::{self, MAX_PODS};
use super::kubectl::Kubectl;
use super::own_pods::{self, NodePod};
use super::relay::{Dialer, PodRelay};
use anyhow::Result;
use client::credentials::{self, Credentials, TlsIdentity};
use client::{CONTROL_PORT, Client, Connecting, Connection, Endpoint, Relay};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::{Notify, OnceCell, watch};
use tokio::time::{sleep, timeout};

/// Delay before another search for a relay.
const RELAY_BACKOFF: Duration = Duration::from_secs(2);
/// A relay that works answers each dial within this time, even for a node that is down.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The shortest time between two certificates.
const RENEWAL_BACKOFF: Duration = Duration::from_secs(10);

/// The client of this process, which has only one cluster. The first call that succeeds opens it. `limit` is
/// the value of `--timeout`.
///
/// # Errors
/// If no pod answers, or the user gets no certificate.
pub async fn shared(kubectl: Kubectl, limit: Option<Duration>) -> Result<Client> {
    static CLIENT: OnceCell<Client> = OnceCell::const_new();
    CLIENT.get_or_try_init(|| open(kubectl, limit)).await.cloned()
}

async fn open(kubectl: Kubectl, limit: Option<Duration>) -> Result<Client> {
    let pods = own_pods::running(&kubectl).await?;
    let (relay, identity) = tokio::try_join!(
        start_relay(&kubectl, pods.clone()),
        certificate::obtain(&kubectl, limit)
    )?;

    // The other endpoints lead to the leader if the relay's node fails during the command.
    let mut endpoints = vec![Endpoint::Tcp(relay.greeting.control_address)];
    for address in pods.iter().filter_map(|pod| pod.host_ip).take(MAX_PODS) {
        let endpoint = Endpoint::Tcp((address, CONTROL_PORT).into());
        if !endpoints.contains(&endpoint) {
            endpoints.push(endpoint);
        }
    }
    let credentials = Credentials::fixed(identity.clone());
    let connector = Arc::new(Connector {
        kubectl,
        dialer: watch::Sender::new(relay.dialer.clone()),
        credentials: credentials.clone(),
        renew_now: Notify::new(),
        relay_is_silent: Notify::new(),
    });
    tokio::spawn(Arc::clone(&connector).replace_relays(relay));
    tokio::spawn(Arc::clone(&connector).renew_certificates(identity));
    Ok(Client::through(connector, endpoints).with_credentials(Some(credentials)))
}

async fn start_relay(kubectl: &Kubectl, pods: Vec<NodePod>) -> Result<PodRelay> {
    let start = |pod| PodRelay::start(kubectl, pod);
    hedge::best_answer(pods, start, |relay| relay.greeting.reaches_leader).await
}

/// Opens TLS connections with the current certificate, through the current relay.
struct Connector {
    kubectl: Kubectl,
    dialer: watch::Sender<Dialer>,
    credentials: Credentials,
    /// Asks for a new certificate ahead of the timer.
    renew_now: Notify,
    relay_is_silent: Notify,
}

impl Relay for Connector {
    fn connect(self: Arc<Self>, address: SocketAddr) -> Connecting {
        // As a task, the dial notices a silent relay even after its caller has timed out.
        let dialing = tokio::spawn(Arc::clone(&self).dial(address));
        Box::pin(async move {
            let stream = dialing.await?.map_err(io::Error::other)?;
            let secured = credentials::secure(Some(&self.credentials), stream, None).await;
            // The CA may have been rotated, or this machine suspended, which stops its timers.
            let is_rejected =
                secured.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData);
            let is_expired =
                self.credentials.current().is_some_and(|own| own.expires_at() < SystemTime::now());
            if is_rejected || is_expired {
                self.renew_now.notify_one();
            }
            Ok(Box::new(secured?) as Box<dyn Connection>)
        })
    }
}

impl Connector {
    async fn dial(self: Arc<Self>, address: SocketAddr) -> Result<impl Connection> {
        let current = self.dialer.subscribe();
        let dialer = current.borrow().clone();
        let mut dialing = pin!(dialer.dial(address));
        if let Ok(answer) = timeout(SILENCE_TIMEOUT, &mut dialing).await {
            return answer;
        }
        if !current.has_changed()? {
            self.relay_is_silent.notify_waiters();
        }
        dialing.await
    }

    async fn replace_relays(self: Arc<Self>, mut relay: PodRelay) {
        loop {
            // A relay that is only slow goes on carrying its open connections.
            tokio::select! {
                _ = tokio::spawn(relay.run()) => {}
                () = self.relay_is_silent.notified() => {}
            }
            relay = loop {
                match self.another_relay().await {
                    Ok(next) => break next,
                    Err(error) => {
                        tracing::warn!("cannot reconnect to the cluster; retrying: {error:#}")
                    }
                }
                sleep(RELAY_BACKOFF).await;
            };
            self.dialer.send_replace(relay.dialer.clone());
        }
    }

    async fn another_relay(&self) -> Result<PodRelay> {
        start_relay(&self.kubectl, own_pods::running(&self.kubectl).await?).await
    }

    /// A renewal that fails is repeated after the same interval, which is a fraction of the lifetime.
    async fn renew_certificates(self: Arc<Self>, mut identity: TlsIdentity) {
        loop {
            sleep(RENEWAL_BACKOFF).await;
            let _ = timeout(identity.renewal_interval(), self.renew_now.notified()).await;
            let renewed = certificate::obtain(&self.kubectl, None).await;
            match renewed.and_then(|renewed| Ok(renewed.with_previous_ca(&identity)?)) {
                Ok(renewed) => {
                    self.credentials.replace(renewed.clone());
                    identity = renewed;
                }
                Err(error) => tracing::warn!("cannot renew your certificate: {error:#}"),
            }
        }
    }
}
