//! Creates a Kubernetes cluster: its files, its control plane and its nodes, with Holdfast
//! installed.

use super::cluster::State;
use super::{Cluster, certificates, control, files, objects};
use crate::net;
use crate::state::{Registry, check_nodes};
use anyhow::{Result, ensure};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, thread};

/// The specification of a new cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The cluster's directory, as an absolute path.
    pub dir: PathBuf,
    /// Number of nodes.
    pub nodes: u64,
    /// Directory of the Kubernetes programs. Missing ones are fetched into it.
    pub programs: Option<PathBuf>,
}

impl Cluster {
    /// Creates a cluster with Holdfast and waits until it is ready. `say` is called at each step.
    /// On failure, the resources created so far remain until [`crate::down`] removes them.
    ///
    /// # Errors
    /// If the host lacks a prerequisite, or a component does not become ready.
    pub fn up(plan: &Plan, say: &(dyn Fn(&str) + Sync)) -> Result<Self> {
        check_nodes(plan.nodes)?;
        ensure!(
            nix::unistd::geteuid().is_root(),
            "a cluster requires root, to create namespaces and mounts"
        );
        let holdfast = crate::daemons::programs()?;
        let layout = Registry::default().claim(&plan.dir)?;
        fs::create_dir_all(&plan.dir)?;
        files::write_scripts(&plan.dir)?;
        say("fetching the Kubernetes programs");
        let programs = files::programs(&plan.dir, plan.programs.as_deref())?;
        let state =
            State { number: layout.number, nodes: plan.nodes, programs, machines: BTreeMap::new() };
        state.save(&plan.dir)?;
        let cluster = Self::open(&plan.dir)?;
        net::create_hub(&layout)?;
        files::write_commands(&cluster, &holdfast)?;
        say("starting the control plane and building the images");
        thread::scope(|scope| {
            let images = scope.spawn(|| files::unpack_images(&cluster, &holdfast));
            certificates::write(&cluster)?;
            control::start(&cluster)?;
            images.join().map_err(|_| anyhow::anyhow!("the thread that unpacks images panicked"))?
        })?;
        say(&format!("starting {} nodes", plan.nodes));
        for node in 1..=plan.nodes {
            cluster.boot(node)?;
        }
        objects::install(&cluster, &holdfast, say)?;
        Ok(cluster)
    }
}
