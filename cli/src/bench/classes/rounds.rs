//! The course of a run: all classes start and write their data at once, and then take turns.

use super::failure::Failure;
use super::manifests::Manifests;
use super::plan::{Kind, Workload};
use super::replicators::{Placement, Replicators};
use super::sample::Sample;
use super::selection::Candidate;
use super::start::start;
use super::worker::{Facts, Turn, Worker};
use crate::connection::kubectl::Kubectl;
use crate::connection::target::Target;
use crate::terminal::progress::Progress;
use futures::future::join_all;
use health::kubernetes::DRIVER;
use resources::meta;
use std::collections::BTreeMap;
use std::time::Duration;

/// The results of a class that has completed all rounds.
#[derive(Debug, Default)]
pub struct Measured {
    pub facts: Facts,
    pub placement: Option<Placement>,
    /// For each workload, one turn for each round.
    pub turns: Vec<Vec<Turn>>,
}

#[derive(Debug, Default)]
pub struct Results {
    /// By position in `--classes`.
    pub classes: BTreeMap<usize, Result<Measured, Failure>>,
    /// The workload with fdatasync on the node's own disk, once for each round.
    pub node_commits: Vec<Sample>,
}

pub struct Rounds<'a> {
    pub kubectl: &'a Kubectl,
    pub manifests: &'a Manifests<'a>,
    /// `None` if no class is Holdfast's, or the user cannot reach Holdfast.
    pub holdfast: Option<&'a Target>,
    pub progress: &'a Progress,
    pub start_timeout: Duration,
}

struct Running<'a> {
    candidate: Candidate<'a>,
    worker: Worker<'a>,
    measured: Measured,
}

impl<'a> Rounds<'a> {
    /// A class that fails is left out from then on, and the others continue.
    pub async fn run(&self, candidates: &[Candidate<'a>]) -> Results {
        let plan = self.manifests.plan;
        let workloads = plan.workloads();
        let mut results = Results::default();
        let mut running = Vec::new();
        self.show(0, "creating a claim and a pod for each class");
        let started = join_all(candidates.iter().map(|candidate| self.start(*candidate))).await;
        for (candidate, started) in candidates.iter().zip(started) {
            match started {
                Ok(class) => running.push(class),
                Err(failure) => _ = results.classes.insert(candidate.position, Err(failure)),
            }
        }

        let mut step = 0;
        for round in 1..=plan.rounds {
            for (index, workload) in workloads.iter().enumerate() {
                if running.is_empty() {
                    return results;
                }
                step += 1;
                self.show(step, &format!("round {round} of {}: {}", plan.rounds, workload.title));
                running = self.take_turns(running, index, workload, &mut results).await;
            }
            // A class may suffer from the one before it, so each round begins with another.
            if !running.is_empty() {
                running.rotate_left(1);
            }
        }
        for class in running {
            results.classes.insert(class.candidate.position, Ok(class.measured));
        }
        results
    }

    /// Runs the workload at `index` on each class, and returns the classes that have completed it.
    async fn take_turns(
        &self,
        classes: Vec<Running<'a>>,
        index: usize,
        workload: &Workload,
        results: &mut Results,
    ) -> Vec<Running<'a>> {
        let mut remaining = Vec::new();
        for mut class in classes {
            match class.worker.measure(workload).await {
                Ok(turn) => {
                    class.measured.turns[index].push(turn);
                    remaining.push(class);
                }
                Err(error) => {
                    let failure = Failure::of(format!("\"{}\" has failed", workload.title), &error);
                    self.remove(class.candidate, &failure).await;
                    results.classes.insert(class.candidate.position, Err(failure));
                }
            }
        }
        if workload.kind == Kind::Commits
            && let Some(class) = remaining.first()
        {
            match class.worker.measure_node(workload).await {
                Ok(sample) => results.node_commits.push(sample),
                Err(error) => {
                    let Failure { reason, detail } =
                        Failure::of("Cannot measure the node's own disk", &error);
                    self.warn(&format!("{reason}: {detail}"));
                }
            }
        }
        remaining
    }

    async fn start(&self, candidate: Candidate<'a>) -> Result<Running<'a>, Failure> {
        let started = self.start_and_prepare(candidate).await;
        if let Err(failure) = &started {
            self.remove(candidate, failure).await;
        }
        started
    }

    async fn start_and_prepare(&self, candidate: Candidate<'a>) -> Result<Running<'a>, Failure> {
        let Manifests { namespace, plan, .. } = *self.manifests;
        let class = meta::name(candidate.class);
        let pod = self.manifests.name(candidate.position);
        let volume =
            start(self.kubectl, self.manifests, &pod, class, self.start_timeout, |reason| {
                self.show(0, &format!("waiting for the pod of {class} ({reason})"));
            })
            .await?;

        self.show(0, &format!("writing the files and tables of {class}"));
        let mut worker = Worker { kubectl: self.kubectl, namespace, plan, pod, replicators: None };
        let facts = worker.prepare().await.map_err(|error| {
            let reason = if error.to_string().contains("Permission denied") {
                "user 999 may not write to its volume, which ignores fsGroup"
            } else {
                "its files and tables could not be written"
            };
            Failure::of(reason, &error)
        })?;
        if let Some(target) = self.holdfast.filter(|_| candidate.class.provisioner == DRIVER) {
            match Replicators::of(target, &volume).await {
                Ok(replicators) => worker.replicators = Some(replicators),
                Err(error) => {
                    self.warn(&format!("The limit of {class} will not be named: {error:#}"))
                }
            }
        }
        let placement = worker.replicators.as_ref().map(Replicators::placement);
        let turns = vec![Vec::new(); plan.workloads().len()];
        Ok(Running { candidate, worker, measured: Measured { facts, placement, turns } })
    }

    /// Deletes the pod and the claim of a class that has failed, so that they cannot disturb the others.
    async fn remove(&self, candidate: Candidate<'_>, failure: &Failure) {
        self.warn(&failure.line(meta::name(candidate.class)));
        let name = self.manifests.name(candidate.position);
        let namespace = self.manifests.namespace;
        let delete = [
            "delete",
            "--ignore-not-found",
            "--wait=false",
            "-n",
            namespace,
            "pods,persistentvolumeclaims",
            &name,
        ];
        // They are deleted with the Job at the latest.
        if let Err(error) = self.kubectl.query(&delete, Duration::from_secs(20)).await {
            tracing::debug!("cannot delete {name}: {error:#}");
        }
    }

    fn show(&self, step: u64, what: &str) {
        let plan = self.manifests.plan;
        self.progress.step(step, 1 + plan.rounds * plan.workloads().len() as u64, what);
    }

    fn warn(&self, line: &str) {
        self.progress.above(|| eprintln!("{line}"));
    }
}
