//! Gathers the input of `status`, `why` and `support`: from the replicators and Kubernetes, or from a
//! support archive.

pub(crate) mod archive;
pub mod control_plane;
pub mod objects;
pub(crate) mod redact;

use crate::connection::certificate::CaUnavailable;
use crate::connection::hedge::{self, EXEC_TIMEOUT};
use crate::connection::kubectl::Kubectl;
use crate::connection::own_pods::{self, NodePod};
use crate::connection::target::{Target, TargetOptions};
use crate::terminal::output::Output;
use anyhow::{Result, anyhow};
use archive::{KUBERNETES, STATE};
use client::api::{Diagnostics, Node, Snapshot};
use futures::future::join_all;
use health::binding::{unbound, usable};
use health::kubernetes::Kubernetes;
use health::why::has_waiting_objects;
use health::{OBSERVE_TIMEOUT, Observation, Observer, has_stuck_pods};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use types::FailureTimeout;

/// Events that `status` requests from each node.
const RECENT_EVENTS: u32 = 16;
/// Default timeout of each step at [`Depth::Everything`].
const SUPPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The `--from` option.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Origin {
    /// Read an archive from `holdfast support` instead of querying the cluster.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
}

/// How much to gather.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Depth {
    /// Nodes, recent events, and the volumes that need attention.
    Summary,
    /// Nodes and all volumes.
    Volumes,
    /// Also snapshots.
    Snapshots,
    /// Also all events, and each node's log.
    Everything,
}

/// The output of `holdfast gather`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Gathered {
    pub seen: Observation,
    pub snapshots: Vec<Snapshot>,
    /// Each node's name and diagnostics.
    pub diagnostics: Vec<(String, Diagnostics)>,
    /// One line for each item that could not be gathered, with the reason.
    pub missing: Vec<String>,
}

/// The input of [`health::diagnose`].
pub struct Examined {
    pub seen: Observation,
    pub kubernetes: Kubernetes,
    /// What could not be checked, and why.
    pub left_out: Vec<String>,
}

/// Where information about a cluster comes from.
pub enum Source {
    /// This process queries the replicators. The observer is kept to measure speeds between calls.
    Direct(Target, Option<Box<Observer>>),
    /// This process queries the replicators and Kubernetes. It connects only when it gathers, because a
    /// failure is a diagnosis.
    Kubectl(Kubectl, TargetOptions, Option<Box<Observer>>),
    /// A support archive holds the results of an earlier query.
    Archive(PathBuf),
}

impl Source {
    /// # Errors
    /// If the options name neither an archive nor a cluster, or are invalid.
    pub async fn new(options: &TargetOptions, origin: Origin) -> Result<Self> {
        if let Some(file) = origin.from {
            return Ok(Self::Archive(file));
        }
        Ok(match options.kubernetes()? {
            Some(kubectl) => Self::Kubectl(kubectl, options.clone(), None),
            None => Self::Direct(options.connect().await?, None),
        })
    }

    /// Gathers what is available. If the cluster is unreachable, the observation holds the reason.
    /// The first call on a source decides how many events all calls get.
    ///
    /// # Errors
    /// If the source is an archive that cannot be read.
    pub async fn gather(&mut self, depth: Depth) -> Result<Gathered> {
        let mut gathered = self.try_gather(depth).await.or_else(|error| {
            if matches!(self, Self::Archive(_)) {
                return Err(error);
            }
            let seen =
                Observation { leader_error: Some(format!("{error:#}")), ..Observation::default() };
            Ok(Gathered { seen, ..Gathered::default() })
        })?;
        if let Self::Kubectl(kubectl, ..) = &*self
            && depth != Depth::Snapshots
        {
            // Release 0.4.0 does not report its timeout, and neither does a cluster without a leader.
            let detection = match gathered.seen.cluster.failure_timeout_seconds {
                0 => FailureTimeout::DEFAULT.0,
                seconds => seconds,
            };
            let (refused, failover_time) = tokio::join!(
                refused_pods(kubectl),
                control_plane::failover_time(kubectl, detection)
            );
            match failover_time {
                Ok(time) => gathered.seen.failover_time = Some(time),
                Err(error) => {
                    gathered.missing.push(format!("the control plane's Leases: {error:#}"))
                }
            }
            match refused {
                Ok(found) => gathered.seen.refused_pods = found,
                Err(error) => gathered.missing.push(format!("the refusals of pods: {error:#}")),
            }
        }
        Ok(gathered)
    }

    /// Gathers the input of a diagnosis. Events, logs and healthy volumes are fetched only if an object
    /// waits for something.
    ///
    /// # Errors
    /// If the source is an archive that cannot be read.
    pub async fn examine(&mut self) -> Result<Examined> {
        let mut left_out = Vec::new();
        let Self::Kubectl(kubectl, ..) = &*self else {
            let seen = self.gather(Depth::Summary).await?.seen;
            let kubernetes = self.kubernetes(None, &mut left_out).await?;
            return Ok(Examined { seen, kubernetes, left_out });
        };
        let kubectl = kubectl.clone();
        let (gathered, listed) = tokio::join!(
            self.gather(Depth::Summary),
            objects::without_events(&kubectl, &mut left_out)
        );
        let mut seen = gathered?.seen;
        let mut kubernetes = listed.unwrap_or_else(|error| {
            left_out.push(format!("Kubernetes objects: {error:#}"));
            Kubernetes::default()
        });
        let has_waiting_objects = has_waiting_objects(&kubernetes);
        let has_stuck_pods = has_stuck_pods(&seen, &kubernetes);
        if has_waiting_objects || has_stuck_pods {
            objects::add_warnings(&kubectl, &mut kubernetes, &mut left_out).await;
        }
        if has_stuck_pods {
            kubernetes.log_tails = objects::log_tails(&kubectl, kubernetes.all()).await;
        }
        if has_waiting_objects && seen.leader_error.is_none() {
            let all = self.try_gather(Depth::Volumes).await.unwrap_or_default().seen;
            if all.is_reachable() && all.leader_error.is_none() {
                seen.cluster = all.cluster;
            }
        }
        Ok(Examined { seen, kubernetes, left_out })
    }

    async fn try_gather(&mut self, depth: Depth) -> Result<Gathered> {
        match self {
            Self::Direct(target, observer) => direct(target, observer, depth).await,
            Self::Kubectl(kubectl, options, observer) => {
                with_unbound_volumes(kubectl, options, observer, depth).await
            }
            Self::Archive(file) => {
                Ok(Gathered { seen: archive::read(file, STATE)?, ..Gathered::default() })
            }
        }
    }

    /// The Kubernetes objects of `namespace`, or of all namespaces. Empty for a direct source. Those that
    /// the user may not list are named in `missing`.
    ///
    /// # Errors
    /// If kubectl fails, or the archive cannot be read.
    pub async fn kubernetes(
        &self,
        namespace: Option<&str>,
        missing: &mut Vec<String>,
    ) -> Result<Kubernetes> {
        let mut kubernetes: Kubernetes = match self {
            Self::Direct(..) => Kubernetes::default(),
            Self::Kubectl(kubectl, ..) => {
                objects::gather_permitted(kubectl, namespace, missing).await?
            }
            Self::Archive(file) => archive::read(file, KUBERNETES)?,
        };
        if let Some(requested) = namespace {
            kubernetes.objects.retain(|object| {
                object.metadata().namespace.as_deref().is_none_or(|actual| actual == requested)
            });
        }
        Ok(kubernetes)
    }
}

/// Reads [`Observation::refused_pods`]. Release 0.4.0 does not record them.
async fn refused_pods(kubectl: &Kubectl) -> Result<BTreeMap<String, String>> {
    let Some(namespace) = own_pods::namespace(kubectl).await? else { return Ok(BTreeMap::new()) };
    let record =
        kubectl.namespaced::<ConfigMap>(namespace).query_optional("holdfast-refusals").await?;
    Ok(record.and_then(|record| record.data).unwrap_or_default())
}

/// How an answer was obtained. A further question takes the same route, so that the user waits for a
/// missing CA only once.
enum Route {
    WithCertificate(Box<Target>),
    InPod,
}

/// Gathers with the user's certificate. If the CA does not answer, or no node accepts the certificate, a
/// pod is asked for its node's view, because that is when a diagnosis is needed.
async fn on_kubernetes(
    kubectl: &Kubectl,
    options: &TargetOptions,
    observer: &mut Option<Box<Observer>>,
    depth: Depth,
) -> Result<(Gathered, Route)> {
    let obstacle = match options.connect().await {
        Ok(target) => {
            let gathered = direct(&target, observer, depth).await?;
            match &gathered.seen.leader_error {
                Some(error) if !gathered.seen.is_reachable() => anyhow!("{error}"),
                _ => return Ok((gathered, Route::WithCertificate(Box::new(target)))),
            }
        }
        Err(error) if error.is::<CaUnavailable>() => error,
        Err(error) => return Err(error),
    };
    // `adopt` creates objects from what it gathers, so it accepts no unauthenticated answer.
    if depth == Depth::Snapshots {
        return Err(obstacle);
    }
    eprintln!("warning: a node's pod is asked instead of the cluster: {obstacle:#}");
    Ok((in_pod(kubectl, options, depth).await?, Route::InPod))
}

/// Runs `holdfast gather` in a pod, with the read-only permissions of its node.
async fn in_pod(kubectl: &Kubectl, options: &TargetOptions, depth: Depth) -> Result<Gathered> {
    let depth = format!("{depth:?}").to_lowercase();
    let timeout = options.timeout.map(|seconds| format!("--timeout={seconds}"));
    let mut command = vec!["holdfast", "gather", &depth];
    command.extend(timeout.as_deref());
    let limit = EXEC_TIMEOUT.saturating_add(Duration::from_secs(options.timeout.unwrap_or(0)));
    let ask = async |pod: NodePod| {
        let printed = kubectl.query(&pod.exec(&command), limit).await?;
        Ok(serde_json::from_str::<Gathered>(&printed)?)
    };
    let pods = own_pods::running(kubectl).await?;
    hedge::best_answer(pods, ask, |gathered| gathered.seen.leader_error.is_none()).await
}

/// Gathers on Kubernetes, and adds the volumes that have lost their PersistentVolume.
async fn with_unbound_volumes(
    kubectl: &Kubectl,
    options: &TargetOptions,
    observer: &mut Option<Box<Observer>>,
    depth: Depth,
) -> Result<Gathered> {
    let list = || kubectl.all::<PersistentVolume>().query_list();
    let before = list().await;
    let (mut gathered, route) = on_kubernetes(kubectl, options, observer, depth).await?;
    let Ok(before) = before.inspect_err(|error| tracing::warn!("{error:#}")) else {
        return Ok(gathered);
    };
    let seen = &mut gathered.seen;
    let known: BTreeSet<&str> = usable(&before, &seen.cluster).collect();
    let counts_differ =
        seen.leader_error.is_none() && known.len() as u64 != seen.cluster.volume_count;
    let mut volumes = seen.cluster.volumes.clone();
    if depth == Depth::Summary && counts_differ {
        let all = match route {
            Route::WithCertificate(target) => direct(&target, observer, Depth::Volumes).await?,
            Route::InPod => in_pod(kubectl, options, Depth::Volumes).await?,
        };
        volumes = all.seen.cluster.volumes;
    }
    volumes = unbound(&volumes, &before, &seen.cluster);
    if !volumes.is_empty() {
        // A volume that was created or deleted meanwhile is in one of the two lists.
        volumes = unbound(&volumes, &list().await?, &seen.cluster);
    }
    seen.unbound = volumes;
    Ok(gathered)
}

/// Runs `holdfast gather`, which prints [`Gathered`] as JSON.
pub async fn print(target: &Target, depth: Depth, output: Output) -> Result<()> {
    output.line(&serde_json::to_string(&direct(target, &mut None, depth).await?)?)
}

async fn direct(
    target: &Target,
    observer: &mut Option<Box<Observer>>,
    depth: Depth,
) -> Result<Gathered> {
    let (events, timeout) = match depth {
        Depth::Volumes | Depth::Snapshots => (0, OBSERVE_TIMEOUT),
        Depth::Summary => (RECENT_EVENTS, OBSERVE_TIMEOUT),
        Depth::Everything => (u32::MAX, SUPPORT_TIMEOUT),
    };
    let timeout = target.timeout_or(timeout);
    let observer = observer.get_or_insert_with(|| {
        let observer = target.observer().with_events(events).with_timeout(timeout);
        Box::new(if timeout == OBSERVE_TIMEOUT { observer.with_second_try() } else { observer })
    });
    let mut gathered = Gathered::default();
    match depth {
        Depth::Summary => gathered.seen = observer.observe_summary().await,
        Depth::Volumes | Depth::Snapshots | Depth::Everything => {
            gathered.seen = observer.observe().await
        }
    }
    observer.add_speeds(&mut gathered.seen).await;
    if depth == Depth::Snapshots && gathered.seen.leader_error.is_none() {
        gathered.snapshots = target.client().with_deadline(timeout).all_snapshots("").await?;
    }
    if depth == Depth::Everything {
        add_details(target, timeout, &mut gathered).await;
    }
    Ok(gathered)
}

async fn add_details(target: &Target, timeout: Duration, gathered: &mut Gathered) {
    let cluster = &gathered.seen.cluster;
    let diagnostics =
        async |node: &Node| anyhow::Ok(target.reach(node, timeout).await?.get_diagnostics().await?);
    let snapshots = async {
        let client = match cluster.nodes.iter().find(|node| node.node == cluster.leader) {
            Some(leader) => target.reach(leader, timeout).await?,
            None => target.client().with_deadline(timeout),
        };
        anyhow::Ok(client.all_snapshots("").await?)
    };
    let (answers, snapshots) =
        tokio::join!(join_all(cluster.nodes.iter().map(diagnostics)), snapshots);
    for (node, answer) in cluster.nodes.iter().zip(answers) {
        match answer {
            Ok(diagnostics) => gathered.diagnostics.push((node.name.clone(), diagnostics)),
            Err(error) => gathered.missing.push(format!("node {}: {error:#}", node.name)),
        }
    }
    match snapshots {
        Ok(snapshots) => gathered.snapshots = snapshots,
        Err(error) => gathered.missing.push(format!("snapshots: {error:#}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_of_another_release_may_lack_fields_and_have_unknown_ones() -> serde_json::Result<()>
    {
        let node = serde_json::json!({"name": "n1", "state": "new", "new": 1});
        let json = serde_json::json!({"new": 1, "seen": {"new": 1, "cluster": {"nodes": [node]}}});
        assert_eq!(serde_json::from_value::<Gathered>(json)?.seen.cluster.nodes[0].name, "n1");
        Ok(())
    }
}
