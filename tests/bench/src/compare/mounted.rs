//! A filesystem on a volume with two replicas, mounted on node 1 through the CSI plugins.

use anyhow::Result;
use core::time::Duration;
use lab::Lab;
use lab::exec::run_async;
use lab::kubelet::{Claim, Kubelet};
use lab::postgres::Postgres;
use proto::csi::Volume;
use std::path::PathBuf;

/// It only ends a hang.
pub const TIMEOUT: Duration = Duration::from_secs(300);

pub struct Mounted {
    pub kubelet: Kubelet,
    pub volume: Volume,
    pub path: PathBuf,
}

impl Mounted {
    /// Creates and mounts a volume of `size` bytes.
    pub async fn create(lab: &Lab, size: u64, fs_type: &str) -> Result<Self> {
        let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
        let claim = Claim {
            name: "bench".into(),
            size,
            fs_type: fs_type.into(),
            parameters: [("repl".to_owned(), "2".to_owned())].into(),
            node: 1,
        };
        let volume = kubelet.create_volume(&claim).await?;
        let path = kubelet.mount(1, &volume, fs_type, TIMEOUT).await?;
        Ok(Self { kubelet, volume, path })
    }

    /// Starts PostgreSQL, and loads the tables of pgbench at scale 10.
    pub async fn start_postgres(&self, lab: &Lab) -> Result<Postgres> {
        let mut server = Postgres::new(&lab.layout, 1, &self.path)?;
        server.init().await?;
        server.start()?;
        server.wait_ready(TIMEOUT).await?;
        pgbench(&server, "-i -q -s 10").await?;
        Ok(server)
    }
}

/// Runs pgbench on the server's node, and returns its report.
pub async fn pgbench(server: &Postgres, options: &str) -> Result<String> {
    let mut pgbench = server.local_tool("pgbench");
    pgbench.args(options.split_whitespace());
    run_async(pgbench).await
}
