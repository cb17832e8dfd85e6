//! Generates a Kubernetes cluster's certificates: one for the API server, one shared by the
//! administrator and the control plane, and one for each node.

use super::Cluster;
use crate::exec::run;
use crate::layout::Layout;
use anyhow::{Context as _, Result};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Where the keys and certificates are.
pub(super) fn directory(cluster: &Cluster) -> PathBuf {
    cluster.layout.dir.join("certificates")
}

/// Writes the keys, the certificates, and the kubeconfig files for kubectl and kubelet.
pub(super) fn write(cluster: &Cluster) -> Result<()> {
    let layout = &cluster.layout;
    let dir = directory(cluster);
    fs::create_dir_all(&dir)?;
    let at = |name: &str| dir.join(name).display().to_string();
    openssl(&["ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", &at("ca.key")])?;
    let key = at("ca.key");
    let certificate = at("ca.crt");
    openssl(&[
        "req",
        "-x509",
        "-new",
        "-key",
        &key,
        "-days",
        "3650",
        "-subj",
        "/CN=lab",
        "-out",
        &certificate,
    ])?;
    openssl(&["ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", &at("accounts.key")])?;
    openssl(&["ec", "-in", &at("accounts.key"), "-pubout", "-out", &at("accounts.pub")])?;

    let hub = cluster.hub_ip();
    let (_, service) = cluster.services();
    let names = format!(
        "IP:{hub},IP:{service},IP:127.0.0.1,DNS:kubernetes.default,DNS:kubernetes.default.svc"
    );
    sign(&dir, "api", "/CN=kube-apiserver", &names)?;
    sign(&dir, "admin", "/O=system:masters/CN=admin", "DNS:admin")?;
    fs::write(layout.dir.join("kubeconfig"), kubeconfig(cluster, "admin", cluster.api())?)?;
    for node in 1..=cluster.nodes {
        let name = Layout::node_name(node);
        let subject = format!("/O=system:nodes/CN=system:node:{name}");
        sign(&dir, &name, &subject, &format!("DNS:{name}"))?;
        fs::create_dir_all(layout.node_dir(node))?;
        fs::copy(dir.join("ca.crt"), layout.node_dir(node).join("ca.crt"))?;
        fs::write(
            layout.node_dir(node).join("kubeconfig"),
            kubeconfig(cluster, &name, cluster.api_of_nodes())?,
        )?;
    }
    Ok(())
}

fn openssl(arguments: &[&str]) -> Result<()> {
    run("openssl", arguments).map(drop)
}

/// Writes a key `NAME.key` and its certificate `NAME.crt`, valid for servers and clients.
fn sign(dir: &Path, name: &str, subject: &str, names: &str) -> Result<()> {
    let at = |ending: &str| dir.join(format!("{name}.{ending}")).display().to_string();
    let ca = dir.join("ca.crt");
    let ca_key = dir.join("ca.key");
    openssl(&["ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", &at("key")])?;
    let alternatives = format!("subjectAltName={names}");
    let usage = "extendedKeyUsage=serverAuth,clientAuth";
    openssl(&[
        "req",
        "-x509",
        "-new",
        "-key",
        &at("key"),
        "-subj",
        subject,
        "-days",
        "3650",
        "-addext",
        &alternatives,
        "-addext",
        usage,
        "-addext",
        "basicConstraints=critical,CA:FALSE",
        "-CA",
        &ca.to_string_lossy(),
        "-CAkey",
        &ca_key.to_string_lossy(),
        "-out",
        &at("crt"),
    ])
}

/// Returns a kubeconfig for the API server at `address` that authenticates with the certificate `name`.
pub(super) fn kubeconfig(cluster: &Cluster, name: &str, address: SocketAddr) -> Result<String> {
    let dir = directory(cluster);
    let data = |file: String| -> Result<String> {
        let path = dir.join(file);
        let text = run("base64", &[Path::new("--wrap=0"), &path]);
        text.with_context(|| format!("reading {}", path.display()))
    };
    Ok(serde_json::json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "lab",
        "clusters": [{"name": "lab", "cluster": {
            "server": format!("https://{address}"), "certificate-authority-data": data("ca.crt".into())?,
        }}],
        "users": [{"name": name, "user": {
            "client-certificate-data": data(format!("{name}.crt"))?, "client-key-data": data(format!("{name}.key"))?,
        }}],
        "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": name}}],
    })
    .to_string())
}
