//! Sets up the demo before the cut: the volume, PostgreSQL, its load and the canaries.

use super::load::Load;
use super::progress::Progress;
use super::wait::{LEDGER_CLIENTS, STEP_TIMEOUT, wait_for_clients};
use crate::canary;
use crate::cluster::{Lab, Plan};
use crate::daemons::{HOLDFAST_LAB, spawn};
use crate::kubelet::{Claim, Kubelet};
use crate::layout::POSTGRES_PORT;
use crate::ledger::{self, Files};
use crate::postgres::Postgres;
use crate::process::ProcessId;
use anyhow::{Result, ensure};
use proto::csi::Volume;
use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

pub(super) const FS_TYPE: &str = "ext4";

pub(super) const VOLUME_BYTES: u64 = 1 << 30;

const LOAD_CLIENTS: u32 = 4;

/// Settings of a demo run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The lab to create.
    pub plan: Plan,
    /// Output directory for `report.json` and `timeline.svg`.
    pub out: PathBuf,
    /// Print nothing.
    pub quiet: bool,
}

/// The state of a running demo.
pub(super) struct Demo {
    pub(super) lab: Lab,
    pub(super) kubelet: Kubelet,
    pub(super) volume: Volume,
    /// The node that PostgreSQL starts on, and that is cut off.
    pub(super) first: u64,
    /// The node that PostgreSQL moves to.
    pub(super) second: u64,
    pub(super) ledger: Files,
    pub(super) canaries: PathBuf,
    pub(super) load_dir: PathBuf,
    pub(super) out: PathBuf,
}

impl Demo {
    pub(super) async fn bring_to_first_node(&self, progress: &Progress) -> Result<PathBuf> {
        self.kubelet.mount(self.first, &self.volume, FS_TYPE, STEP_TIMEOUT).await?;
        let client = self.lab.local_client(self.first)?;
        let attachment = client.get_attachment(&self.volume.volume_id).await?;
        progress.detail(&format!(
            "mounted on n{}: device {} ({}), epoch {}",
            self.first, attachment.device, attachment.frontend, attachment.epoch
        ));
        Ok(PathBuf::from(attachment.device))
    }

    pub(super) fn postgres(&self, node: u64) -> Result<Postgres> {
        let path = self.lab.layout.target_path(node, &self.volume.volume_id);
        Postgres::new(&self.lab.layout, node, &path)
    }

    pub(super) async fn start_database(&self, progress: &Progress) -> Result<Postgres> {
        let mut postgres = self.postgres(self.first)?;
        postgres.init().await?;
        postgres.start()?;
        postgres.wait_ready(STEP_TIMEOUT).await?;
        progress.detail("database created, with data checksums, fsync and synchronous commit");
        let mut fill = postgres.local_tool("pgbench");
        fill.args(["--initialize", "--scale=10", "--quiet"]);
        crate::exec::run_async(fill).await?;
        let client = postgres.connect().await?;
        client.batch_execute(&format!("{}; {};", ledger::TABLE, canary::TABLE)).await?;
        progress.detail("pgbench -i -s 10: 1,000,000 accounts");
        Ok(postgres)
    }

    pub(super) async fn start_load(
        &self,
        postgres: &Postgres,
        device: &Path,
        clients: &mut Clients,
    ) -> Result<Load> {
        let layout = &self.lab.layout;
        self.ledger.set_target((layout.address(self.first), POSTGRES_PORT).into())?;
        let args = |args: &[&str]| args.iter().map(OsString::from).collect::<Vec<_>>();
        let ledger_dir = layout.dir.join("ledger");
        let ledger = [
            args(&["ledger", "--clients", &LEDGER_CLIENTS.to_string(), "--dir"]),
            vec![ledger_dir.into()],
        ];
        clients.ledger = Some(self.spawn_client(&layout.hub(), &ledger.concat(), "ledger")?);
        let namespace = layout.namespace(self.first);
        let commit = [
            args(&["canary", "commit", "--socket-dir"]),
            vec![postgres.socket_dir().into(), "--journal".into()],
            vec![self.canaries.join("commit").into()],
        ];
        let read = [
            args(&["canary", "read", "--device"]),
            vec![device.into(), "--journal".into(), self.canaries.join("read").into()],
        ];
        for (name, arguments) in [("commit", commit.concat()), ("read", read.concat())] {
            clients.canaries.push(self.spawn_client(&namespace, &arguments, name)?);
        }
        let server = (layout.address(self.first), POSTGRES_PORT).into();
        wait_for_clients(&self.ledger, server, &self.canaries).await?;
        self.load(self.first, "first")
    }

    pub(super) fn load(&self, node: u64, name: &str) -> Result<Load> {
        let layout = &self.lab.layout;
        let server = (layout.address(node), POSTGRES_PORT).into();
        Load::start(&layout.hub(), server, LOAD_CLIENTS, &self.load_dir, name)
    }

    /// Starts `holdfast-lab` with `arguments` in a network namespace, logging to `NAME.log`.
    fn spawn_client(
        &self,
        namespace: &str,
        arguments: &[OsString],
        name: &str,
    ) -> Result<ProcessId> {
        let program = self.lab.programs.join(HOLDFAST_LAB);
        spawn(namespace, &program, arguments, &self.canaries.join(format!("{name}.log")))
    }
}

/// The client processes that the demo has started.
#[derive(Default)]
pub(super) struct Clients {
    pub(super) ledger: Option<ProcessId>,
    pub(super) canaries: Vec<ProcessId>,
}

pub(super) async fn create_demo(lab: Lab, options: &Options, progress: &Progress) -> Result<Demo> {
    let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    let claim = Claim {
        name: "pvc-postgres".into(),
        size: VOLUME_BYTES,
        fs_type: FS_TYPE.into(),
        parameters: HashMap::from([("repl".into(), "2".into())]),
        node: 1,
    };
    let volume = kubelet.create_volume(&claim).await?;
    let known = lab.client(1)?.get_volume(&volume.volume_id).await?;
    let mut nodes: Vec<u64> = known.replicas.iter().map(|replica| replica.node).collect();
    ensure!(nodes.len() == 2, "expected 2 replicas, but the volume has {}", nodes.len());
    // The pod runs on a node with a replica: node 1, unless placement chose other nodes.
    nodes.sort_unstable();
    progress.detail(&format!(
        "volume {}, replicas on n{} and n{}",
        volume.volume_id, nodes[0], nodes[1]
    ));
    let dir = lab.layout.dir.clone();
    let demo = Demo {
        kubelet,
        volume,
        first: nodes[0],
        second: nodes[1],
        ledger: Files::new(&dir.join("ledger")),
        canaries: dir.join("canary"),
        load_dir: dir.join("load"),
        out: options.out.clone(),
        lab,
    };
    for subdir in [dir.join("ledger"), demo.canaries.clone(), demo.load_dir.clone()] {
        fs::create_dir_all(&subdir)?;
    }
    // pgbench writes its log as user postgres.
    crate::postgres::chown_to_postgres(&demo.load_dir)?;
    Ok(demo)
}
