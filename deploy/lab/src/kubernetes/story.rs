//! The demo's story with Kubernetes itself in the parts that the lab plays there: kubelet stages the volume and starts
//! the pod, and Holdfast's own controller moves it away from the lost node.

use super::Cluster;
use super::cluster::number;
use super::objects::SYSTEM;
use crate::clock::{self, seconds_between};
use crate::daemons::{HOLDFAST, spawn};
use crate::exec::run_with_input;
use crate::layout::{Layout, POSTGRES_PORT};
use crate::ledger::{self, Files};
use crate::process::{ProcessId, kill_all, wait_until};
use crate::story::checks::{check_cut_node, compare_copies, count, hear_witnesses};
use crate::story::events::{Watcher, time};
use crate::story::failover::{
    AFTERWARDS, resynced, wait_for_commit, wait_for_connection, wait_for_sync,
};
use crate::story::load::Load;
use crate::story::{self, Moments, Progress, Report};
use crate::{postgres, witness};
use anyhow::{Context as _, Result, bail, ensure};
use client::Client;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};
use types::Instant;

const POD: &str = "pg-0";
/// Looks at the stopped database.
const EXAMINER: &str = "pg-examiner";
const VOLUME_BYTES: u64 = 1 << 30;
const CLIENTS: u32 = 4;
const LOAD_TIME: Duration = Duration::from_secs(8);
/// How long the witnesses go on after their node is back.
const STALE_POD: Duration = Duration::from_secs(3);
/// The controller moves no pod for a fence that follows another of its volume sooner.
const HYSTERESIS: Duration = Duration::from_secs(60);
/// Longest wait for anything that the cluster has to do by itself.
const PATIENCE: Duration = Duration::from_secs(90);

/// Where the database's pod is.
#[derive(Clone, Debug)]
struct Pod {
    uid: String,
    node: u64,
    server: SocketAddr,
}

struct Story<'a> {
    cluster: &'a Cluster,
    holdfast: PathBuf,
    dir: PathBuf,
    pub(crate) ledger: Files,
    /// The PersistentVolume, and Holdfast's id of it.
    pub(crate) volume: (String, String),
}

/// Plays the story on the cluster's database, as often as wanted.
///
/// # Errors
/// If the story cannot go on; a failed check alone is not an error.
pub(super) async fn run(cluster: &Cluster, out: &Path) -> Result<Report> {
    let mut progress = Progress::new(7, false);
    fs::create_dir_all(out)?;
    ensure!(cluster.nodes >= 3, "the story needs 3 nodes: one of fewer cannot be lost");
    let story = Story::begin(cluster)?;

    progress.step("PostgreSQL in a StatefulSet, pgbench and a ledger as load");
    let (mut pods, pod) = Pods::watch(cluster).await?;
    progress.detail(&format!("{POD} runs on n{}", pod.node));
    let first = cluster.replicator(pod.node)?;
    let lost = first.get_node().await?.node;
    let other = (1..=cluster.nodes).find(|node| *node != pod.node).context("one node")?;
    let mut watcher = Watcher::start(cluster.replicator(other)?);
    story.fill(&pod).await?;
    progress.detail("pgbench -i -s 10: 1,000,000 accounts");
    let fenced = watcher.last(|event| event.kind == "fenced" && event.volume_id == story.volume.1);
    let rest = fenced.after(HYSTERESIS).since(clock::now().after(LOAD_TIME));
    if !rest.is_zero() {
        progress.detail(&format!("a pod is moved once a minute at most: waiting {rest:.0?}"));
        sleep(rest).await;
    }
    let device = first.get_attachment(&story.volume.1).await?.device;
    let (ledger, witnesses) = story.start_clients(&pod, &device)?;
    let _clients = Clients(witnesses.iter().copied().chain([ledger]).collect());
    let hub = cluster.layout.hub();
    let load = Load::start(&hub, pod.server, CLIENTS, &story.dir, "first")?;
    sleep(LOAD_TIME).await;

    progress.step(&format!("the cable of n{} is cut", pod.node));
    let mounts = story.watch_mounts(pod.node)?;
    let cut = clock::now();
    cluster.cut(pod.node)?;
    progress.detail("all its traffic is dropped; nothing on the node is told");

    progress.step("the cluster notices, fences, and Kubernetes has a new pod");
    let next = pods.another(&pod.uid).await?;
    story.ledger.set_target(next.server)?;
    let seen = async |watcher: &mut Watcher, kind: &'static str| {
        let ours = |event: &client::api::Event| {
            let about = if kind == "node_lost" {
                event.node == lost
            } else {
                event.volume_id == story.volume.1
            };
            event.kind == kind && about
        };
        watcher.wait_for(kind, cut, PATIENCE, ours).await.map(|event| time(&event))
    };
    let recovered = wait_for_connection(&story.ledger, next.server).await?;
    let first_commit = wait_for_commit(&story.ledger, next.server).await?;
    let [staged, mounted] = mounts.await??;
    let moments = Moments {
        cut,
        detected: seen(&mut watcher, "node_lost").await?,
        fenced: seen(&mut watcher, "fenced").await?,
        sealed: seen(&mut watcher, "sealed").await?,
        staged,
        mounted,
        recovered,
        first_commit,
    };
    progress.detail(&format!("{POD} runs on n{}", next.node));
    for (name, at) in moments.phases() {
        progress.detail(&format!("{:<13} {at:.2} s after the cut", name.replace('_', " ")));
    }
    load.ended(Duration::from_secs(20)).await?;
    let load = Load::start(&hub, next.server, CLIENTS, &story.dir, "second")?;
    sleep(LOAD_TIME).await;

    progress.step("what was promised is checked");
    let mut report = Report { volume_bytes: VOLUME_BYTES, ..Report::default() };
    report.cut_to_first_commit_seconds = seconds_between(cut, first_commit);
    report.phases = moments.phases().into_iter().map(|(name, at)| (name.to_owned(), at)).collect();
    report.stage_calls = story.stage_calls(next.node, cut)?;
    count(&story.connect(&next).await?, &story.ledger, &mut report, &progress).await?;
    check_cut_node(&story.dir, &moments, &mut report, &progress).await?;

    progress.step(&format!("n{} comes back", pod.node));
    let at = clock::now();
    cluster.heal(pod.node)?;
    // kubelet ends the stale pod; its clients go on until then and must not get anywhere.
    let gone = story.wait_until_unmounted(pod.node, &witnesses);
    let client = cluster.replicator(next.node)?;
    let (gone, healed) = tokio::try_join!(gone, wait_for_sync(&client, &story.volume.1, at))?;
    report.dead_stage_unmounted_seconds = seconds_between(at, gone);
    progress.detail(&format!(
        "kubelet has ended the stale pod and unmounted its volume {:.1} s after the heal",
        report.dead_stage_unmounted_seconds
    ));
    report.heal_to_in_sync_seconds = seconds_between(at, healed.in_sync);
    resynced(&client, &story.volume.1, lost, &mut report, &progress).await?;

    progress.step("everything is compared once more, at rest");
    sleep(AFTERWARDS).await;
    load.stop(&story.connect(&next).await?).await?;
    ledger.signal(Signal::SIGTERM)?;
    ensure!(wait_until(Duration::from_secs(5), || !ledger.is_alive()), "the ledger does not end");
    count(&story.connect(&next).await?, &story.ledger, &mut report, &progress).await?;
    hear_witnesses(&story.dir, &moments, &mut report)?;
    let check = [
        "exec",
        POD,
        "--",
        "pg_amcheck",
        "-U",
        "postgres",
        "--install-missing",
        "--heapallindexed",
    ];
    let said = cluster.kubectl(&check)?;
    ensure!(said.trim().is_empty(), "pg_amcheck found: {said}");
    progress.check(true, "pg_amcheck is clean");
    story.compare_at_rest(&mut report, &progress).await?;

    progress.step("the result");
    story::tell(&story.dir, out, &moments, healed, &mut report, &progress)?;
    Ok(report)
}

impl Cluster {
    /// The replicator of a node, asked on the node itself: it answers also when the node is cut off. The others follow, since
    /// one of them may lead.
    fn replicator(&self, node: u64) -> Result<Client> {
        let others = (1..=self.nodes).filter(|other| *other != node);
        let socket = |node| self.layout.node_dir(node).join("var/lib/holdfast/control.sock");
        let endpoint = |node| format!("unix://{}", socket(node).display());
        let all: Vec<String> = core::iter::once(node).chain(others).map(endpoint).collect();
        Ok(Client::new(&all)?.without_redirects())
    }

    fn json(&self, arguments: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&self.kubectl(&[arguments, &["-o", "json"]].concat())?)?)
    }
}

/// Processes that must not outlive the story, however it ends: the next one would hear of what they did.
struct Clients(Vec<ProcessId>);

impl Drop for Clients {
    fn drop(&mut self) {
        if let Err(error) = kill_all(&self.0, Duration::from_secs(15)) {
            tracing::warn!(%error, "a client of the story stays");
        }
    }
}

/// The pods of this name, one after the other, as the API server tells of them.
struct Pods {
    lines: Lines<BufReader<ChildStdout>>,
    _kubectl: Child,
}

impl Pods {
    async fn watch(cluster: &Cluster) -> Result<(Self, Pod)> {
        let columns = "jsonpath={.metadata.uid} {.spec.nodeName} {.status.podIP}{\"\\n\"}";
        let mut kubectl = Command::new(cluster.layout.dir.join("kubectl"))
            .args(["get", "pod", POD, "--watch", "-o", columns])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let lines = BufReader::new(kubectl.stdout.take().context("no output")?).lines();
        let mut pods = Self { lines, _kubectl: kubectl };
        let pod = pods.another("").await?;
        Ok((pods, pod))
    }

    /// The next pod with an address that is not `uid`.
    async fn another(&mut self, uid: &str) -> Result<Pod> {
        let found = async {
            while let Some(line) = self.lines.next_line().await? {
                let [other, node, address] = line.split(' ').collect::<Vec<_>>()[..] else {
                    continue;
                };
                if other != uid && !address.is_empty() {
                    let node = number(node)?;
                    let server = SocketAddr::new(address.parse()?, POSTGRES_PORT);
                    return Ok(Pod { uid: other.to_owned(), node, server });
                }
            }
            bail!("kubectl ended")
        };
        timeout(PATIENCE, found).await.with_context(|| format!("no new {POD} in {PATIENCE:?}"))?
    }
}

impl<'a> Story<'a> {
    fn begin(cluster: &'a Cluster) -> Result<Self> {
        let claim = cluster.json(&["get", "persistentvolumeclaim", "data-pg-0"])?;
        let name = claim["spec"]["volumeName"].as_str().context("the claim has no volume")?;
        let volume = cluster.json(&["get", "persistentvolume", name])?;
        let handle = volume["spec"]["csi"]["volumeHandle"].as_str().context("not a CSI volume")?;
        let dir = cluster.layout.dir.join("story");
        crate::down::remove_directory(&dir)?;
        fs::create_dir_all(&dir)?;
        // pgbench writes its log as user postgres.
        postgres::give_to_postgres(&dir)?;
        Ok(Self {
            cluster,
            holdfast: crate::daemons::programs()?.join(HOLDFAST),
            ledger: Files::new(&dir),
            dir,
            volume: (name.to_owned(), handle.to_owned()),
        })
    }

    /// The directory of the server's Unix socket, through its root directory.
    fn socket_dir(&self, pod: &Pod) -> Result<PathBuf> {
        let namespace = Layout::namespace_path(&self.cluster.layout.namespace(pod.node));
        ensure!(namespace.exists(), "n{} is off", pod.node);
        for entry in fs::read_dir("/proc")?.flatten() {
            let path = entry.path();
            let has = |file: &str, words: &str| {
                fs::read_to_string(path.join(file)).is_ok_and(|text| text.contains(words))
            };
            if has("comm", "postgres") && has("cgroup", &pod.uid) {
                return Ok(path.join("root/run/postgresql"));
            }
        }
        bail!("no postgres of {POD} runs on n{}", pod.node)
    }

    async fn connect(&self, pod: &Pod) -> Result<tokio_postgres::Client> {
        postgres::connect(&self.socket_dir(pod)?).await
    }

    async fn fill(&self, pod: &Pod) -> Result<()> {
        let client = self.connect(pod).await?;
        // The volume has 1 GiB for tables and log: the default of 1 GB of log would fill it.
        client.execute("alter system set max_wal_size = '256MB'", &[]).await?;
        client.execute("select pg_reload_conf()", &[]).await?;
        client.batch_execute("drop table if exists ledger, witness").await?;
        client.batch_execute(&format!("{}; {};", ledger::TABLE, witness::TABLE)).await?;
        let fill = [
            "exec",
            POD,
            "--",
            "pgbench",
            "-U",
            "postgres",
            "--initialize",
            "--scale=10",
            "--quiet",
        ];
        self.cluster.kubectl(&fill).map(drop)
    }

    /// The ledger, and the witnesses on the node that will be cut off.
    fn start_clients(&self, pod: &Pod, device: &str) -> Result<(ProcessId, Vec<ProcessId>)> {
        self.ledger.set_target(pod.server)?;
        let act = |namespace: &str, name: &str, words: &[&str]| {
            let words: Vec<OsString> = ["lab"].iter().chain(words).map(OsString::from).collect();
            spawn(namespace, &self.holdfast, &words, &self.dir.join(format!("{name}.log")))
        };
        let (hub, node) = (self.cluster.layout.hub(), self.cluster.layout.namespace(pod.node));
        let at = |name: &str| self.dir.join(name).display().to_string();
        let ledger = act(&hub, "ledger", &["ledger", "--clients", "2", "--dir", &at("")])?;
        let socket = self.socket_dir(pod)?.display().to_string();
        let commit = ["witness", "commit", "--socket-dir", &socket, "--journal", &at("commit")];
        let read = ["witness", "read", "--device", device, "--journal", &at("read")];
        Ok((ledger, vec![act(&node, "commit", &commit)?, act(&node, "read", &read)?]))
    }

    /// How often kubelet had a node stage the volume since `time`, by the log of Holdfast's plugin there.
    fn stage_calls(&self, node: u64, time: Instant) -> Result<u32> {
        let node = format!("spec.nodeName={}", Layout::node_name(node));
        let label = "app.kubernetes.io/component=node";
        let pod =
            ["get", "pods", "-n", SYSTEM, "-o", "name", "-l", label, "--field-selector", &node];
        let pod = self.cluster.kubectl(&pod)?;
        let since = format!("--since={:.0}s", seconds_between(time, clock::now()).ceil());
        let log =
            self.cluster.kubectl(&["logs", "-n", SYSTEM, pod.trim(), "-c", "csi-node", &since])?;
        let call = |line: &&str| {
            let ended = line.contains(" done") || line.contains(" failed");
            ended && line.contains("NodeStageVolume") && line.contains(&self.volume.1)
        };
        Ok(u32::try_from(log.lines().filter(call).count())?)
    }

    /// What the mount table of a node has of the volume where it is staged, and where it is published.
    fn mount_points(&self) -> Result<[String; 2]> {
        // kubelet names the directory by the digest of the volume's id.
        let digest = run_with_input("sha256sum", &["-"], &self.volume.1)?;
        let staged = format!("{}/globalmount ", digest.split(' ').next().unwrap_or_default());
        Ok([staged, format!("kubernetes.io~csi/{}/mount ", self.volume.0)])
    }

    /// When the volume will be staged and published on another node than `lost`.
    fn watch_mounts(&self, lost: u64) -> Result<JoinHandle<Result<[Instant; 2]>>> {
        let others = (1..=self.cluster.nodes).filter(|node| *node != lost);
        let machines: Vec<ProcessId> =
            others.map(|node| self.cluster.machine(node)).collect::<Result<_>>()?;
        let points = self.mount_points()?;
        Ok(spawn_blocking(move || {
            let first = |point: &String| -> Result<Instant> {
                let there = || machines.iter().any(|machine| is_mounted(*machine, point));
                ensure!(wait_until(PATIENCE, there), "{point} is not mounted in {PATIENCE:?}");
                Ok(clock::now())
            };
            Ok([first(&points[0])?, first(&points[1])?])
        }))
    }

    /// When nothing of the volume is mounted on the node that came back. The witnesses go on for a while, as the
    /// pod does.
    async fn wait_until_unmounted(&self, node: u64, witnesses: &[ProcessId]) -> Result<Instant> {
        sleep(STALE_POD).await;
        kill_all(witnesses, Duration::from_secs(15)).context("a witness is stuck in the device")?;
        let (machine, points) = (self.cluster.machine(node)?, self.mount_points()?);
        let gone = move || !points.iter().any(|point| is_mounted(machine, point));
        let gone = spawn_blocking(move || wait_until(PATIENCE, gone)).await?;
        ensure!(gone, "the volume is still mounted on n{node} after {PATIENCE:?}");
        Ok(clock::now())
    }

    /// Page checksums of the stopped server, and both copies; then the server is back.
    async fn compare_at_rest(&self, report: &mut Report, progress: &Progress) -> Result<()> {
        let set = self.cluster.json(&["get", "statefulset", "pg"])?;
        let scale = |count| {
            let count = format!("--replicas={count}");
            self.cluster.kubectl(&["scale", "statefulset", "pg", &count]).map(drop)
        };
        scale(0)?;
        self.cluster.kubectl(&["wait", "--for=delete", "pod", POD, "--timeout=90s"])?;
        self.cluster.apply(&examiner(&set).to_string())?;
        let ready = ["wait", "--for=condition=Ready", "pod", EXAMINER, "--timeout=90s"];
        if let Err(error) = self.cluster.kubectl(&ready) {
            let said = self.cluster.kubectl(&["logs", EXAMINER]).unwrap_or_default();
            return Err(error.context(format!("page checksums: {said}")));
        }
        progress.check(true, "pg_checksums finds every page whole");
        let pod = self.cluster.json(&["get", "pod", EXAMINER])?;
        let node = pod["spec"]["nodeName"].as_str().context("a pod without a node")?;
        let client =
            self.cluster.replicator(number(node)?)?.with_deadline(Duration::from_secs(120));
        compare_copies(&client, &self.volume.1, report, progress).await?;
        self.cluster.kubectl(&["delete", "pod", EXAMINER, "--grace-period=1"])?;
        scale(1)
    }
}

fn is_mounted(first_process: ProcessId, point: &str) -> bool {
    let table = format!("/proc/{}/mountinfo", first_process.pid);
    fs::read_to_string(table).is_ok_and(|table| table.contains(point))
}

/// The database's pod, but that it looks at every page instead of serving, and then holds the volume.
fn examiner(set: &Value) -> Value {
    let mut spec = set["spec"]["template"]["spec"].clone();
    let look = "pg_checksums --check -D /var/lib/postgresql/*/docker && touch /tmp/whole && exec sleep infinity";
    spec["containers"][0]["command"] = json!(["bash", "-c", look]);
    spec["containers"][0]["readinessProbe"] =
        json!({"exec": {"command": ["test", "-e", "/tmp/whole"]}, "periodSeconds": 1});
    spec["restartPolicy"] = "Never".into();
    spec["volumes"] =
        json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data-pg-0"}}]);
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": EXAMINER}, "spec": spec})
}
