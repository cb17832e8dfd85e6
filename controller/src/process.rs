//! What the subcommands share.

use clap::ValueEnum;
use serde::Deserialize;

/// Holds a pod's certificates. It is in memory and outlives a container, so a restart needs no CA.
pub const CERTIFICATES: &str = "/dev/shm";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Switch {
    On,
    #[default]
    Off,
}

/// Runs a controller. It never returns, so if its task ends (by a panic), the process
/// exits in order to be restarted.
pub fn supervise(name: &'static str, controller: impl Future<Output = ()> + Send + 'static) {
    let running = tokio::spawn(controller);
    tokio::spawn(async move {
        let ended = running.await;
        tracing::error!(?ended, "the {name} controller ended");
        std::process::exit(1);
    });
}
