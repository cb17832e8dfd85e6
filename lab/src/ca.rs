//! The lab's CA. It is the same file-based CA as on bare metal, and listens on the hub's address.

use crate::layout::Layout;
use anyhow::{Context as _, Result};
use client::credentials::{LIFETIME, Registrar, Settings, Subject, enrolment, service};
use types::NodeId;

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
    Ok(())
}
