//! Starts the Kubernetes control plane in the hub, as one plain process per component.

use super::Cluster;
use super::cluster::STEP_TIMEOUT;
use super::network::API_PORT;
use crate::daemons::spawn;
use crate::process::ProcessId;
use anyhow::{Context as _, Result, bail};
use std::ffi::OsString;
use std::fs;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Starts all components and waits until the API server is ready.
pub(super) fn start(cluster: &Cluster) -> Result<()> {
    let layout = &cluster.layout;
    let dir = layout.dir.display().to_string();
    let hub = cluster.hub_ip();
    let pki = format!("{dir}/certificates");
    fs::create_dir_all(layout.dir.join("log"))?;
    let etcd = format!(
        "--data-dir={dir}/etcd --unsafe-no-fsync --log-level=warn --listen-client-urls=http://127.0.0.1:2379 \
         --advertise-client-urls=http://127.0.0.1:2379 --listen-peer-urls=http://127.0.0.1:2380"
    );
    start_component(cluster, "etcd", &etcd)?;
    // No kube-proxy runs in the hub, so the API server calls webhooks by their pods' addresses.
    let api = format!("{} --enable-aggregator-routing=true", api_flags(cluster, &pki, hub));
    let server = start_component(cluster, "kube-apiserver", &api)?;
    let end = Instant::now() + STEP_TIMEOUT;
    while cluster.kubectl(&["get", "--raw=/readyz"]).is_err() {
        if !server.is_alive() || Instant::now() > end {
            bail!("the API server is not ready, see {dir}/log/kube-apiserver.log");
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    let managers =
        format!("--kubeconfig={dir}/kubeconfig --leader-elect=false {}", manager_flags(&pki));
    start_component(cluster, "kube-controller-manager", &managers)?;
    let scheduler = format!("--kubeconfig={dir}/kubeconfig --leader-elect=false");
    start_component(cluster, "kube-scheduler", &scheduler)?;
    let names = format!(
        ".:53 {{\n  bind {hub}\n  errors\n  kubernetes cluster.local {{\n    kubeconfig {dir}/kubeconfig\n    ttl 0\n  }}\n}}\n"
    );
    fs::write(layout.dir.join("Corefile"), names)?;
    start_component(cluster, "coredns", &format!("-conf={dir}/Corefile")).map(drop)
}

/// The flags of an API server at `address` that has etcd on its own host, and its certificates in `pki`.
/// It checks owner references, as OpenShift does.
pub(super) fn api_flags(cluster: &Cluster, pki: &str, address: IpAddr) -> String {
    let (services, _) = cluster.services();
    format!(
        "--etcd-servers=http://127.0.0.1:2379 --advertise-address={address} --secure-port={API_PORT} \
         --service-cluster-ip-range={services} --authorization-mode=Node,RBAC --allow-privileged=true \
         --enable-admission-plugins=NodeRestriction,OwnerReferencesPermissionEnforcement \
         --kubelet-preferred-address-types=InternalIP \
         --client-ca-file={pki}/ca.crt --tls-cert-file={pki}/api.crt --tls-private-key-file={pki}/api.key \
         --kubelet-client-certificate={pki}/admin.crt --kubelet-client-key={pki}/admin.key \
         --service-account-issuer=https://kubernetes.default.svc --service-account-key-file={pki}/accounts.pub \
         --service-account-signing-key-file={pki}/accounts.key"
    )
}

/// The flags with which a controller manager creates service accounts and uses them.
pub(super) fn manager_flags(pki: &str) -> String {
    format!(
        "--use-service-account-credentials=true --service-account-private-key-file={pki}/accounts.key \
         --root-ca-file={pki}/ca.crt"
    )
}

fn start_component(cluster: &Cluster, name: &str, arguments: &str) -> Result<ProcessId> {
    let arguments: Vec<OsString> = arguments.split_whitespace().map(OsString::from).collect();
    let layout = &cluster.layout;
    let log = layout.dir.join("log").join(format!("{name}.log"));
    spawn(&layout.hub(), &cluster.programs.join(name), &arguments, &log)
        .with_context(|| format!("starting {name}"))
}
