//! The report of a run, which is also its JSON. Every text from the cluster is redacted on its way into
//! these types, so all formats can show all of it.

use super::limit::{Limit, Usage};
use super::plan::{Kind, Plan, Workload};
use super::redact;
use super::replicators::Placement;
use super::rounds::{Measured, Results};
use super::sample::Sample;
use super::survey::Survey;
use super::worker::Turn;
use crate::bench::spread::{self, Spread, Verdict};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use resources::meta;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Debug, Serialize)]
pub struct Report {
    pub environment: Environment,
    pub plan: Plan,
    /// In the order of `--classes`.
    pub classes: Vec<Class>,
    /// The median latency of fdatasync on the node's own disk.
    pub node_flush_us: Option<Spread>,
    pub rows: Vec<Row>,
}

#[derive(Debug, Default, Serialize)]
pub struct Environment {
    /// The version of this command.
    pub holdfast: &'static str,
    pub kubernetes: String,
    pub kernel: String,
    pub node_cpus: String,
    /// Set by a LimitRange of the namespace.
    pub pod_cpu_limit: Option<String>,
    pub fio: String,
    pub postgres: String,
}

#[derive(Debug, Default, Serialize)]
pub struct Class {
    pub name: String,
    pub provisioner: Option<String>,
    pub parameters: BTreeMap<String, String>,
    pub mount_options: Vec<String>,
    /// The reason, if the class has no results.
    pub not_measured: Option<String>,
    pub filesystem: Option<String>,
    /// Whether the block device announces a volatile write cache; `None` if the pod sees no device.
    pub write_cache: Option<bool>,
    /// The median latency of fdatasync.
    pub flush_us: Option<Spread>,
    /// How that latency compares with the one of the node's own disk.
    pub flush_latency_against_node: Option<Verdict>,
    pub replicas: Option<Placement>,
}

#[derive(Debug, Serialize)]
pub struct Row {
    #[serde(flatten)]
    pub workload: Workload,
    /// One for each class that was measured.
    pub results: Vec<Cell>,
}

/// The results of one workload on one class.
#[derive(Debug, Serialize)]
pub struct Cell {
    pub class: String,
    pub per_second: Spread,
    /// This and `p99_us` are the medians over the rounds.
    pub p50_us: f64,
    pub p99_us: f64,
    /// `None` for the first class.
    pub against_first: Option<Comparison>,
    /// Whether it is faster than each other class, outside the spread.
    pub fastest: bool,
    pub limit: Option<Limit>,
    pub usage: Option<Usage>,
    pub rounds: Vec<Sample>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Comparison {
    /// Of the median rates.
    pub ratio: f64,
    pub verdict: Verdict,
}

impl Environment {
    /// `pod` has the defaults of the namespace.
    pub fn new(node: &Node, pod: &Pod, results: &Results) -> Self {
        let status = node.status.clone().unwrap_or_default();
        let system = status.node_info.unwrap_or_default();
        let container = pod.spec.as_ref().and_then(|spec| spec.containers.first());
        let limits = container.and_then(|container| container.resources.as_ref()?.limits.as_ref());
        let facts =
            results.classes.values().flatten().map(|measured| measured.facts.clone()).next();
        let mut facts = facts.unwrap_or_default();
        Self {
            holdfast: env!("CARGO_PKG_VERSION"),
            kubernetes: redact::version(&system.kubelet_version),
            kernel: redact::version(&system.kernel_version),
            node_cpus: status.capacity.and_then(|mut all| all.remove("cpu")).unwrap_or_default().0,
            pod_cpu_limit: limits.and_then(|limits| limits.get("cpu")).map(|limit| limit.0.clone()),
            fio: redact::version(&facts.remove("fio").unwrap_or_default()),
            postgres: redact::version(&facts.remove("postgres").unwrap_or_default()),
        }
    }
}

impl Report {
    /// `names` is the value of `--classes`.
    pub fn new(
        names: &[String],
        survey: &Survey,
        plan: &Plan,
        environment: Environment,
        results: &Results,
    ) -> Self {
        let nodes = Vec::from_iter(survey.nodes.iter().map(|node| meta::name(node).to_owned()));
        let node_flush_us = Spread::of(results.node_commits.iter().map(|sample| sample.p50_us));
        let mut rows = Vec::from_iter(
            plan.workloads().into_iter().map(|workload| Row { workload, results: Vec::new() }),
        );
        let mut classes = Vec::new();
        for (&position, outcome) in &results.classes {
            let mut class = survey
                .class(&names[position])
                .map(|class| Class::declared(class, &nodes))
                .unwrap_or_default();
            class.name = redact::without_hosts(&names[position], &nodes);
            if classes.iter().any(|other: &Class| other.name == class.name) {
                class.name += &format!(" ({})", position + 1);
            }
            match outcome {
                Err(failure) => class.not_measured = Some(failure.reason.clone()),
                Ok(measured) => {
                    class.add_observations(measured, &rows, node_flush_us);
                    for (row, turns) in rows.iter_mut().zip(&measured.turns) {
                        row.results.extend(Cell::new(&class, row.workload.kind, turns));
                    }
                }
            }
            classes.push(class);
        }
        for row in &mut rows {
            row.compare();
        }
        Self { environment, plan: plan.clone(), classes, node_flush_us, rows }
    }
}

impl Class {
    fn declared(class: &StorageClass, nodes: &[String]) -> Self {
        let parameters = class.parameters.iter().flatten();
        Self {
            provisioner: Some(redact::provisioner(&class.provisioner)),
            parameters: parameters
                .map(|(key, value)| {
                    (redact::without_hosts(key, nodes), redact::parameter(key, value).to_owned())
                })
                .collect(),
            mount_options: class
                .mount_options
                .iter()
                .flatten()
                .map(|options| redact::mount_options(options))
                .collect(),
            ..Self::default()
        }
    }

    fn add_observations(
        &mut self,
        measured: &Measured,
        rows: &[Row],
        node_flush_us: Option<Spread>,
    ) {
        self.filesystem =
            measured.facts.get("filesystem").map(|name| redact::word(name).to_owned());
        self.write_cache = measured.facts.get("write_cache").map(|mode| mode == "write back");
        self.replicas = measured.placement;
        let commits =
            rows.iter().zip(&measured.turns).filter(|(row, _)| row.workload.kind == Kind::Commits);
        self.flush_us =
            Spread::of(commits.flat_map(|(_, turns)| turns).map(|turn| turn.sample.p50_us));
        self.flush_latency_against_node =
            self.flush_us.zip(node_flush_us).map(|(own, node)| own.compare(&node));
    }
}

impl Cell {
    fn new(class: &Class, kind: Kind, turns: &[Turn]) -> Option<Self> {
        let rounds = Vec::from_iter(turns.iter().map(|turn| turn.sample));
        let usage = Usage::mean(&Vec::from_iter(turns.iter().filter_map(|turn| turn.usage)));
        let crosses_network = class.replicas.is_some_and(|replicas| match kind {
            Kind::Reads => replicas.local == 0,
            Kind::Transactions | Kind::Commits | Kind::Writes => replicas.remote > 0,
        });
        Some(Self {
            class: class.name.clone(),
            per_second: Spread::of(rounds.iter().map(|sample| sample.per_second))?,
            p50_us: Spread::of(rounds.iter().map(|sample| sample.p50_us))?.median,
            p99_us: Spread::of(rounds.iter().map(|sample| sample.p99_us))?.median,
            against_first: None,
            fastest: false,
            limit: usage.map(|usage| usage.limit(crosses_network)),
            usage,
            rounds,
        })
    }
}

impl Row {
    fn compare(&mut self) {
        let rates = Vec::from_iter(self.results.iter().map(|cell| cell.per_second));
        for cell in self.results.iter_mut().skip(1) {
            let ratio = cell.per_second.median / rates[0].median;
            cell.against_first =
                Some(Comparison { ratio, verdict: cell.per_second.compare(&rates[0]) });
        }
        if let Some(winner) = spread::winner(&rates) {
            self.results[winner].fastest = true;
        }
    }
}
