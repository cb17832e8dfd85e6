//! The metrics of a lab, read by another TLS than ours: curl's.

use anyhow::Result;
use client::credentials::METRICS_NAME;
use lab::Lab;
use lab::layout::Layout;
use std::path::Path;

/// What the controller answers by `scheme` (`https` or `http`) to somebody with the credentials in the file `shown`.
///
/// # Errors
/// If there is no answer, or a refusal; with its status.
pub fn scrape(lab: &Lab, scheme: &str, shown: Option<&Path>) -> Result<String> {
    let hub = format!("--net={}", Layout::namespace_path(&lab.layout.hub()).display());
    let to = format!("::{}", lab.layout.metrics_address(lab.controller_node));
    let url = format!("{scheme}://{METRICS_NAME}/metrics");
    let trusted = lab.layout.scraper_credentials().display().to_string();
    let mut words = vec![&hub, "curl", "-fsS", "--noproxy", "*", "--max-time", "60"];
    words.extend(["--connect-to", &to, "--cacert", &trusted, &url]);
    words.extend(shown.and_then(Path::to_str).into_iter().flat_map(|path| ["--cert", path]));
    lab::exec::run("nsenter", &words)
}
