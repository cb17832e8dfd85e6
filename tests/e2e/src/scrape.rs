//! Scrapes a lab's metrics with curl, as an independent TLS client.

use anyhow::Result;
use client::credentials::METRICS_NAME;
use lab::Lab;
use lab::layout::Layout;
use std::path::Path;

/// Fetches the controller's metrics over `scheme` (`https` or `http`), with the client certificate
/// in the file `certificate`.
///
/// # Errors
/// If there is no response or an HTTP error. The error includes the status.
pub fn scrape(lab: &Lab, scheme: &str, certificate: Option<&Path>) -> Result<String> {
    let hub = format!("--net={}", Layout::namespace_path(&lab.layout.hub()).display());
    let to = format!("::{}", lab.layout.metrics_address(lab.controller_node));
    let url = format!("{scheme}://{METRICS_NAME}/metrics");
    let trusted = lab.layout.scraper_credentials().display().to_string();
    let mut args = vec![&hub, "curl", "-fsS", "--noproxy", "*", "--max-time", "60"];
    args.extend(["--connect-to", &to, "--cacert", &trusted, &url]);
    args.extend(certificate.and_then(Path::to_str).into_iter().flat_map(|path| ["--cert", path]));
    lab::exec::run("nsenter", &args)
}
