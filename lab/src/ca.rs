//! The lab's CA. It is the same file-based CA as on bare metal, and listens on the hub's address.

use crate::layout::Layout;
use anyhow::{Context as _, Result};
use client::credentials::{
    LIFETIME, Registrar, Settings, Subject, Terms, enrolment, file, service,
};
use std::time::Duration;
use types::NodeId;

const USER_LIFETIME: Duration = Duration::from_secs(365 * 86_400);

/// Creates the CA if needed, and issues any missing certificates for `node`, the controller,
/// Prometheus and the administrator.
///
/// # Errors
/// If its files cannot be written.
pub fn enrol(layout: &Layout, cluster: &str, node: u64) -> Result<()> {
    let registrar = Registrar::at(&layout.ca());
    if !layout.ca().exists() {
        registrar.init(&Settings {
            cluster: cluster.parse().context("the cluster's UUID")?,
            address: (layout.hub_address(), service::PORT).into(),
            lifetime_seconds: LIFETIME.as_secs(),
        })?;
    }
    for (file, subject) in [
        (layout.credentials(node), Subject::Node(NodeId(node))),
        (layout.controller_credentials(), Subject::Controller),
        (layout.scraper_credentials(), Subject::Scraper),
        (layout.administrator_credentials(), Subject::Administrator),
    ] {
        if !file.exists() {
            enrolment::join_locally(&registrar, subject, &file)?;
        }
    }
    certify_user(layout)
}

/// Issues [`Layout::user_credentials`], unless they are from the current CA.
///
/// # Errors
/// If the CA cannot be read, or the file cannot be written.
pub fn certify_user(layout: &Layout) -> Result<()> {
    let registrar = Registrar::at(&layout.ca());
    let ca = registrar.ca()?;
    let path = layout.user_credentials();
    if file::read(&path).is_ok_and(|own| own.ca() == ca.fingerprint()) {
        return Ok(());
    }
    let terms = Terms { name: Some("lab".into()), lifetime: Some(USER_LIFETIME) };
    let pem = ca.issue_with(registrar.settings()?.cluster, Subject::Administrator, &terms)?;
    Ok(file::install(&path, &pem)?)
}
