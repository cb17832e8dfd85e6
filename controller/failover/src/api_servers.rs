//! Chooses the API server that this pod talks to (docs/internals/decisions/failover.md).
//!
//! The Service `kubernetes` keeps the address of a dead API server for up to 25 s, and a connection to it
//! reports nothing. So this module connects to the servers directly. It prefers the one on its own node,
//! which cannot fail with another node, and keeps a connection to each of the others.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use futures::future::join_all;
use k8s::Kubernetes;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The API servers that answered the last probe at their own address.
type Responding = BTreeMap<SocketAddr, Kubernetes>;

/// The way to the API.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Route {
    Direct(SocketAddr),
    /// Through the Service, with connections that are newer than the failures of these addresses.
    Service {
        down: BTreeSet<IpAddr>,
    },
}

impl Route {
    /// The route to use next. `own` are the addresses of this node, and `down` those of the nodes that are down.
    fn next(&self, responding: &[SocketAddr], own: &[IpAddr], down: &BTreeSet<IpAddr>) -> Self {
        let usable = || responding.iter().filter(|server| !down.contains(&server.ip()));
        let local = usable().find(|server| own.contains(&server.ip()));
        let current = usable().find(|server| *self == Self::Direct(**server));
        if let Some(server) = local.or(current).or(usable().next()) {
            return Self::Direct(*server);
        }
        match self {
            // No server answers while etcd elects a leader.
            Self::Direct(server) if !down.contains(&server.ip()) => self.clone(),
            _ => Self::Service { down: down.clone() },
        }
    }
}

/// The current client of the API. The probes end when this is dropped.
pub struct ApiServers {
    service: Kubernetes,
    client: Kubernetes,
    route: Route,
    probes: watch::Receiver<Responding>,
    _prober: JoinSet<()>,
}

impl ApiServers {
    /// Begins with `service`, the client that the pod's configuration gives.
    pub fn start(service: Kubernetes) -> Self {
        let (results, probes) = watch::channel(Responding::new());
        let mut prober = JoinSet::new();
        prober.spawn(probe(service.clone(), results));
        let route = Route::Service { down: BTreeSet::new() };
        Self { client: service.clone(), service, route, probes, _prober: prober }
    }

    pub fn client(&self) -> &Kubernetes {
        &self.client
    }

    /// Keeps the server, but uses new connections.
    pub fn reconnect(&mut self) {
        self.client = self.client.renewed();
    }

    /// Changes to another server if there is a better one, and returns whether it did. `own` are the
    /// addresses of this node, and `down` those of the nodes that are down.
    pub fn choose(&mut self, own: &[IpAddr], down: &BTreeSet<IpAddr>) -> bool {
        let responding = self.probes.borrow();
        let route = self.route.next(&Vec::from_iter(responding.keys().copied()), own, down);
        if route == self.route {
            return false;
        }
        tracing::info!(?route, "changing the connection to Kubernetes");
        self.client = self.client.replaced_by(&match &route {
            Route::Direct(server) => responding[server].clone(),
            Route::Service { .. } => self.service.renewed(),
        });
        self.route = route;
        true
    }
}

/// Asks every API server for the list of all. Never returns.
async fn probe(service: Kubernetes, results: watch::Sender<Responding>) {
    let mut servers: BTreeMap<SocketAddr, Kubernetes> = BTreeMap::new();
    loop {
        let answers = join_all(servers.values().map(Kubernetes::api_servers)).await;
        let mut responding = Responding::new();
        let mut listed = None;
        for ((address, client), answer) in servers.iter().zip(answers) {
            if let Ok(addresses) = answer {
                responding.insert(*address, client.clone());
                listed.get_or_insert(addresses);
            }
        }
        results.send_replace(responding);
        if listed.is_none() {
            listed = service.api_servers().await.ok();
        }
        let has_new_servers =
            listed.is_some_and(|listed| follow_list(&mut servers, &listed, &service));
        if !has_new_servers {
            sleep(PROBE_INTERVAL).await;
        }
    }
}

/// Gives `servers` a client for each `listed` address. Returns whether it had none before.
fn follow_list(
    servers: &mut BTreeMap<SocketAddr, Kubernetes>,
    listed: &BTreeSet<SocketAddr>,
    service: &Kubernetes,
) -> bool {
    let was_empty = servers.is_empty();
    servers.retain(|address, _| listed.contains(address));
    for address in listed {
        if !servers.contains_key(address)
            && let Ok(client) = service.of_server(*address)
        {
            servers.insert(*address, client);
        }
    }
    was_empty && !servers.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(host: u8) -> IpAddr {
        [10, 0, 0, host].into()
    }

    fn server(host: u8) -> SocketAddr {
        (ip(host), 6443).into()
    }

    fn direct(host: u8) -> Route {
        Route::Direct(server(host))
    }

    fn service(down: &[u8]) -> Route {
        Route::Service { down: down.iter().copied().map(ip).collect() }
    }

    #[test]
    fn route_prefers_the_own_node_and_avoids_those_that_are_down() {
        // This pod is on node 3.
        let table = [
            ("the own server", service(&[]), vec![1, 2, 3], vec![], direct(3)),
            ("another node fails", direct(3), vec![1, 2, 3], vec![1], direct(3)),
            ("the own server fails", direct(3), vec![1, 2], vec![], direct(1)),
            ("no change without a reason", direct(2), vec![1, 2], vec![], direct(2)),
            ("the probe is older than the failure", direct(1), vec![1, 2], vec![1], direct(2)),
            ("only its replicator may be down", direct(1), vec![1], vec![1], service(&[1])),
            ("etcd has no leader", direct(3), vec![], vec![1], direct(3)),
            ("no server can be reached directly", service(&[]), vec![], vec![], service(&[])),
            ("a failure renews the connections", service(&[]), vec![], vec![2], service(&[2])),
        ];
        for (name, current, responding, down, expected) in table {
            let responding = Vec::from_iter(responding.into_iter().map(server));
            let down = down.into_iter().map(ip).collect();
            assert_eq!(current.next(&responding, &[ip(3)], &down), expected, "{name}");
        }
    }
}
