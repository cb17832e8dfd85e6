//! The result of one round.

use health::kubernetes::Kubernetes;
use health::{Condition, Diagnosis, Finding, MAX_NAMED, Observation, diagnose};

/// A diagnosis with its input.
#[derive(Debug)]
pub struct Report {
    /// Lists all volumes.
    pub seen: Observation,
    /// Empty outside Kubernetes, and while its API server does not answer.
    pub kubernetes: Kubernetes,
    pub diagnosis: Diagnosis,
    /// Why Kubernetes' objects are missing.
    pub left_out: Option<String>,
}

impl Report {
    /// Diagnoses a complete input.
    #[must_use]
    pub fn new(seen: Observation, kubernetes: Kubernetes) -> Self {
        let diagnosis = diagnose(&seen, &kubernetes);
        Self { seen, kubernetes, diagnosis, left_out: None }
    }

    /// The name of the node that `finding` is about.
    #[must_use]
    pub fn node_name(&self, finding: &Finding) -> Option<&str> {
        let node = self.seen.cluster.nodes.iter().find(|node| Some(node.node) == finding.node)?;
        Some(&node.name)
    }

    /// Whether an observation must list all volumes for [`Self::diagnose_again`] to find everything.
    #[must_use]
    pub fn needs_all_volumes(&self) -> bool {
        self.diagnosis.findings.iter().any(|finding| finding.condition.is_about_workload())
    }

    /// Whether a finding with this condition may be missing, although it has not ended.
    pub(crate) fn may_hide(&self, condition: Condition) -> bool {
        let conditions = || self.diagnosis.findings.iter().map(|finding| finding.condition);
        let is_abridged = conditions().filter(|other| *other == condition).count() >= MAX_NAMED;
        self.seen.leader_error.is_some()
            || conditions().any(|other| other <= Condition::NoLeader)
            || (condition.is_about_workload() && is_abridged)
    }

    /// Adds what this round has learned from Kubernetes to a `newer` observation, and diagnoses that.
    pub fn diagnose_again(&self, newer: &mut Observation) -> Diagnosis {
        newer.refused_pods.clone_from(&self.seen.refused_pods);
        newer.unbound.clone_from(&self.seen.unbound);
        diagnose(newer, &self.kubernetes)
    }
}
