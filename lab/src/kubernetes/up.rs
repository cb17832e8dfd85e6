//! Creates a Kubernetes cluster: its files, its control plane and its nodes, with Holdfast
//! installed.

use super::cluster::State;
use super::{
    Cluster, Tuning, balancer, certificates, chart, control, files, network_policies, objects,
    stacked,
};
use crate::net;
use crate::state::{Registry, check_nodes};
use anyhow::{Result, bail, ensure};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, thread};

/// The specification of a new cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The cluster's directory, as an absolute path.
    pub dir: PathBuf,
    pub variant: Variant,
}

/// The options of a new cluster.
#[derive(Clone, Debug, clap::Args)]
pub struct Variant {
    /// Number of nodes.
    #[arg(long, default_value_t = 3)]
    pub nodes: u64,
    /// Directory of the Kubernetes programs; missing ones are downloaded. Defaults to a
    /// directory in the user's cache.
    #[arg(long)]
    pub programs: Option<PathBuf>,
    /// Give nodes, pods and Services only IPv6 addresses.
    #[arg(long)]
    pub ipv6: bool,
    /// Run the last N nodes in user-mode Linux. They are slow, but have an NFS client.
    #[arg(long, default_value_t = 0, value_name = "N", conflicts_with = "ipv6")]
    pub guests: u64,
    /// Run etcd, the API server, the controller manager and the scheduler on every node, and CoreDNS as
    /// a pod, so that they fail with their node.
    #[arg(
        long,
        value_name = "TUNING",
        num_args = 0..=1,
        default_missing_value = "defaults",
        conflicts_with_all = ["ipv6", "guests"]
    )]
    pub stacked: Option<Tuning>,
    /// Enforce NetworkPolicies with kube-router, as k3s does. `scripts/kubernetes-addons` builds it.
    #[arg(long, env = "HOLDFAST_LAB_NETWORK_POLICIES", conflicts_with = "ipv6")]
    pub network_policies: bool,
    /// Shell commands that each node runs at boot, before containerd starts.
    #[arg(long, value_name = "FILE")]
    pub boot_script: Option<PathBuf>,
    /// Do not install Holdfast. The cluster's directory has `helm` and the `chart`.
    #[arg(long)]
    pub bare: bool,
}

impl Cluster {
    /// Creates a cluster with Holdfast and waits until it is ready. `say` is called at each step.
    /// On failure, the resources created so far remain until [`crate::down`] removes them.
    ///
    /// # Errors
    /// If the host lacks a prerequisite, or a component does not become ready.
    pub fn up(plan: &Plan, say: &(dyn Fn(&str) + Sync)) -> Result<Self> {
        let Variant { nodes, ipv6, bare, guests, .. } = plan.variant;
        check_nodes(nodes)?;
        ensure!(guests <= nodes, "--guests {guests}: accepted: 0 to {nodes}");
        if guests > 0
            && let Some(missing) = crate::machine::missing()
        {
            bail!("--guests: {missing}");
        }
        ensure!(
            nix::unistd::geteuid().is_root(),
            "a cluster requires root, to create namespaces and mounts"
        );
        let holdfast = crate::daemons::programs()?;
        let layout = Registry::default().claim(&plan.dir)?;
        fs::create_dir_all(&plan.dir)?;
        files::write_scripts(&plan.dir)?;
        say("fetching the Kubernetes programs");
        let programs = files::programs(&plan.dir, plan.variant.programs.as_deref())?;
        let state = State {
            number: layout.number,
            nodes,
            ipv6,
            guests,
            stacked: plan.variant.stacked,
            programs,
            machines: BTreeMap::new(),
        };
        state.save(&plan.dir)?;
        let cluster = Self::open(&plan.dir)?;
        net::create_hub(&layout)?;
        cluster.readdress(&layout.hub(), "br0", layout.hub_address())?;
        chart::write(&plan.dir.join("chart"))?;
        files::write_commands(&cluster, &holdfast)?;
        say("starting the control plane");
        thread::scope(|scope| {
            let images = scope.spawn(|| files::unpack_images(&cluster, &holdfast));
            certificates::write(&cluster)?;
            match cluster.stacked {
                None => control::start(&cluster)?,
                Some(_) => balancer::start(&cluster)?,
            }
            say("building the images of Holdfast, the CSI sidecars and PostgreSQL");
            images.join().map_err(|_| anyhow::anyhow!("the thread that unpacks images panicked"))?
        })?;
        say(&format!("starting {nodes} nodes"));
        for node in 1..=nodes {
            if let Some(script) = &plan.variant.boot_script {
                let hooks = layout.node_dir(node).join("var/boot.d");
                fs::create_dir_all(&hooks)?;
                fs::copy(script, hooks.join("variant"))?;
            }
            if let Some(tuning) = cluster.stacked {
                stacked::configure(&cluster, node, tuning)?;
            }
            if plan.variant.network_policies {
                network_policies::configure(&cluster, node)?;
            }
            cluster.boot(node)?;
        }
        if let Some(tuning) = cluster.stacked {
            say("waiting for the control plane on the nodes");
            cluster.wait_for(&["get", "serviceaccount", "default"])?;
            objects::prepare(&cluster)?;
            stacked::finish(&cluster, tuning)?;
        }
        if bare {
            objects::prepare(&cluster)?;
        } else {
            objects::install(&cluster, say)?;
        }
        Ok(cluster)
    }
}
