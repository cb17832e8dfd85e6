//! The certificate authority of a lab: that of bare machines, at the hub's address.

use crate::layout::Layout;
use anyhow::{Context as _, Result};
use client::credentials::{Holder, LIFETIME, Registrar, Settings, enrolment, service};
use types::NodeId;

/// Makes it if it is not there, and has `node`, the controller, Prometheus and people join unless they have.
///
/// # Errors
/// If its files cannot be written.
pub fn enrol(layout: &Layout, cluster: &str, node: u64) -> Result<()> {
    let registrar = Registrar::at(&layout.authority());
    if !layout.authority().exists() {
        registrar.init(&Settings {
            cluster: cluster.parse().context("the cluster's UUID")?,
            address: (layout.hub_address(), service::PORT).into(),
            lifetime_seconds: LIFETIME.as_secs(),
        })?;
    }
    for (file, holder) in [
        (layout.credentials(node), Holder::Node(NodeId(node))),
        (layout.controller_credentials(), Holder::Controller),
        (layout.scraper_credentials(), Holder::Scraper),
        (layout.administrator_credentials(), Holder::Administrator),
    ] {
        if !file.exists() {
            enrolment::join_here(&registrar, holder, &file)?;
        }
    }
    Ok(())
}
