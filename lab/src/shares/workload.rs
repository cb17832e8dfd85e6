//! The pods that run [`super::writer`] on a shared volume, one on each node.

use super::history::{History, LEDGER_ENTRIES, check_counter, check_ledger};
use super::volume::Share;
use crate::daemons::HOLDFAST_LAB;
use crate::machine::Job;
use crate::wait::eventually;
use anyhow::{Context as _, Result, ensure};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

pub(super) struct Pod {
    name: String,
    stop_file: PathBuf,
    job: Job,
}

impl Pod {
    fn history(&self) -> History {
        History::parse(&self.job.output())
    }

    pub async fn wait_for_exit(&self) -> Result<()> {
        eventually(&format!("{} exits", self.name), async || Ok(self.job.has_ended())).await
    }
}

/// All pods that have run on a volume.
pub struct Workload {
    pub(super) share: Share,
    /// Indexes into `pods`, by node.
    running: BTreeMap<u64, usize>,
    pods: Vec<Pod>,
}

/// # Errors
/// Each method fails if a pod sees an error or hangs, or if a lock or a synced change is lost.
impl Workload {
    /// Mounts the volume and starts a pod on each of `nodes`, in that order.
    pub async fn start(share: &Share, nodes: &[u64]) -> Result<Self> {
        let mut workload =
            Self { share: share.clone(), running: BTreeMap::new(), pods: Vec::new() };
        for node in nodes {
            workload.start_pod(*node).await?;
        }
        workload.wait_for_progress().await?;
        Ok(workload)
    }

    pub(super) async fn start_pod(&mut self, node: u64) -> Result<()> {
        self.share.mount(node).await?;
        let lab = &self.share.lab;
        let name = format!("pod-{}", self.pods.len());
        let stop_file = lab.layout.dir.join(format!("{}-{name}.stop", self.share.id()));
        let program = lab.programs.join(HOLDFAST_LAB);
        let script =
            format!("exec {} share-writer {name} {}", program.display(), stop_file.display());
        let job = self.share.start(node, &script)?;
        self.running.insert(node, self.pods.len());
        self.pods.push(Pod { name, stop_file, job });
        Ok(())
    }

    /// The nodes that have a running pod.
    pub(super) fn nodes(&self) -> Vec<u64> {
        self.running.keys().copied().collect()
    }

    /// Stops expecting the pod on `node` to work. Returns its index.
    pub(super) fn abandon(&mut self, node: u64) -> Result<usize> {
        self.running.remove(&node).with_context(|| format!("node {node} has no pod"))
    }

    pub(super) fn pod(&self, index: usize) -> &Pod {
        &self.pods[index]
    }

    pub(super) async fn stop_pod(&mut self, node: u64) -> Result<()> {
        let index = self.abandon(node)?;
        let pod = &self.pods[index];
        fs::write(&pod.stop_file, "")?;
        pod.wait_for_exit().await?;
        let history = pod.history();
        ensure!(history.stopped, "{} on node {node} has failed: {}", pod.name, history.error);
        Ok(())
    }

    /// The histories of the running pods, by index.
    pub(super) fn histories(&self) -> BTreeMap<usize, History> {
        self.running.values().map(|index| (*index, self.pods[*index].history())).collect()
    }

    /// Waits until each running pod has read back and replaced all entries of its ledger.
    pub async fn wait_for_progress(&self) -> Result<()> {
        let before = self.histories();
        eventually("every pod commits", async || {
            let mut done = true;
            for (node, index) in &self.running {
                let pod = &self.pods[*index];
                let has_ended = pod.job.has_ended();
                let history = pod.history();
                ensure!(!has_ended, "{} on node {node} has failed: {}", pod.name, history.error);
                done &=
                    history.commits.len() > before[index].commits.len() + LEDGER_ENTRIES as usize;
            }
            Ok(done)
        })
        .await
    }

    /// Checks that the server refuses each running pod's lock to the other nodes.
    pub(super) async fn check_locks(&self) -> Result<()> {
        for (owner, index) in &self.running {
            let file = format!("{}.lock", self.pods[*index].name);
            for rival in self.running.keys().filter(|node| *node != owner) {
                ensure!(self.share.is_locked(*rival, &file).await?, "node {rival} has got {file}");
            }
        }
        Ok(())
    }

    /// Checks from `node` that a pod's lock is free and its ledger right. Returns all that the pod
    /// has written to files of its own.
    pub(super) async fn audit(&self, node: u64, pod: &Pod) -> Result<String> {
        let name = &pod.name;
        let script = format!("exec 9<>{name}.lock; flock -n 9; grep '' <&9; cd {name}; grep -r ''");
        let files = self.share.sh(node, &script).await?;
        let commits = pod.history().commits.len() as u64;
        check_ledger(&files, commits).with_context(|| format!("the ledger of {name}"))?;
        Ok(files)
    }

    /// Stops the pods, and checks the counter and all ledgers. Returns the number of commits.
    pub async fn finish(mut self) -> Result<usize> {
        self.check_locks().await?;
        let nodes = self.nodes();
        for node in &nodes {
            self.stop_pod(*node).await?;
        }
        let reader = *nodes.first().context("no pod is running")?;
        for pod in &self.pods {
            self.audit(reader, pod).await?;
        }
        let histories: Vec<History> = self.pods.iter().map(Pod::history).collect();
        check_counter(&histories, self.share.sh(reader, "cat counter").await?.parse()?)?;
        Ok(histories.iter().map(|history| history.commits.len()).sum())
    }
}
