//! The soak test's simulated pod: PostgreSQL on the volume, and the part of Kubernetes that
//! restarts and moves it.

use crate::cluster::Lab;
use crate::kubelet::Kubelet;
use crate::layout::POSTGRES_PORT;
use crate::ledger::Files;
use crate::postgres::Postgres;
use anyhow::{Context as _, Result};
use proto::csi::Volume;
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for mounting or unmounting the volume, including retries. It only ends a hang.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Pod {
    pub(super) volume: Volume,
    pub(super) fs_type: &'static str,
    pub(super) node: u64,
    pub(super) postgres: Postgres,
    kubelet: Kubelet,
    ledger: Files,
    /// Stale servers, by node, whose volume is still mounted after the pod moved away.
    stale: BTreeMap<u64, Postgres>,
}

impl Pod {
    /// Mounts `volume` on `node`, without creating the database.
    pub(super) async fn new(
        lab: &Lab,
        kubelet: Kubelet,
        volume: Volume,
        fs_type: &'static str,
        node: u64,
        ledger: Files,
    ) -> Result<Self> {
        let target = lab.layout.target_path(node, &volume.volume_id);
        let postgres = Postgres::new(&lab.layout, node, &target)?;
        let stale = BTreeMap::new();
        let pod = Self { volume, fs_type, node, postgres, kubelet, ledger, stale };
        pod.mount(node).await?;
        Ok(pod)
    }

    async fn mount(&self, node: u64) -> Result<()> {
        self.kubelet.mount(node, &self.volume, self.fs_type, STEP_TIMEOUT).await?;
        self.ledger.set_target((self.lab_address(node), POSTGRES_PORT).into())
    }

    fn lab_address(&self, node: u64) -> std::net::Ipv4Addr {
        self.postgres.layout().address(node)
    }

    /// Starts the pod on `node`, where the volume must not be mounted. The old server is left
    /// running, because its node is unreachable.
    pub(super) async fn move_to(&mut self, node: u64) -> Result<()> {
        let target = self.postgres.layout().target_path(node, &self.volume.volume_id);
        let fresh = Postgres::new(self.postgres.layout(), node, &target)?;
        let former = core::mem::replace(&mut self.postgres, fresh);
        self.stale.insert(self.node, former);
        self.node = node;
        self.mount(node).await?;
        self.postgres.start()
    }

    /// Restarts the pod in place, as happens when its volume or process has died.
    pub(super) async fn restart(&mut self) -> Result<()> {
        self.postgres.kill().context("the old PostgreSQL is stuck")?;
        self.kubelet.unmount(self.node, &self.volume, STEP_TIMEOUT).await?;
        self.start().await
    }

    /// Stops the server cleanly and unmounts the volume.
    pub(super) async fn stop(&mut self) -> Result<()> {
        self.postgres.stop()?;
        self.kubelet.unmount(self.node, &self.volume, STEP_TIMEOUT).await.map(drop)
    }

    /// Mounts the volume and starts the server on the pod's current node.
    pub(super) async fn start(&mut self) -> Result<()> {
        self.mount(self.node).await?;
        self.postgres.start()
    }

    /// Kills the stale servers on other nodes and unmounts their volumes.
    pub(super) async fn clear(&mut self) -> Result<()> {
        while let Some((node, mut postgres)) = self.stale.pop_first() {
            if node != self.node {
                postgres.kill().context("the stale PostgreSQL is stuck")?;
                self.kubelet.unmount(node, &self.volume, STEP_TIMEOUT).await?;
            }
        }
        Ok(())
    }

    /// Whether `node` still has a stale server or mount.
    pub(super) fn left_behind(&self, node: u64) -> bool {
        self.stale.contains_key(&node)
    }
}
