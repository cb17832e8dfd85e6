//! Installs Holdfast as Argo CD and Flux do: it renders the chart without a cluster, applies the result on the
//! server's side, and prunes what is no longer rendered. A database writes meanwhile.

use super::support::{Lab, POOL};
use kubernetes::TIMEOUT;
use kubernetes::fixture::{Namespace, SYSTEM, now};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};
use serde_json::Value;

/// What a Git repository says about Holdfast.
#[derive(Clone, Default)]
pub struct Commit {
    /// Arguments of `helm template`.
    pub values: String,
    /// Further lines of `kustomization.yaml`.
    pub kustomization: String,
}

impl Commit {
    pub fn with_values(&self, more: &str) -> Self {
        Self { values: format!("{} {more}", self.values), ..self.clone() }
    }

    /// The commands that bring the cluster in line with this commit.
    pub fn reconciliation(&self) -> String {
        let Self { values, kustomization } = self;
        format!(
            "mkdir -p git
             helm template holdfast ./chart -n {SYSTEM} --set createNamespace=true \
               --set-json 'pools.default={POOL}' {values} >git/rendered.yaml
             printf '%s\\n' 'resources: [rendered.yaml]' '{kustomization}' >git/kustomization.yaml
             kubectl kustomize git >git/objects.yaml
             {APPLY} -f git/objects.yaml >/dev/null"
        )
    }
}

/// Applies the files that follow, and deletes all objects of earlier runs that are not among them.
pub const APPLY: &str = "KUBECTL_APPLYSET=true kubectl apply -n holdfast-system --server-side --force-conflicts --prune --applyset=git";

/// A database that must not notice anything.
pub struct Witness<'a> {
    postgres: Postgres<'a>,
    ledger: Ledger<'a>,
    pod: Value,
}

impl<'a> Witness<'a> {
    pub fn start(lab: &'a Lab, namespace: &'a Namespace) -> Self {
        let postgres = Postgres::start(&lab.0, namespace, &Spec::default()).unwrap();
        let ledger = Ledger::start(&lab.0, namespace, &postgres.node(0).unwrap()).unwrap();
        Self { pod: postgres.pod(0).unwrap(), postgres, ledger }
    }

    /// An I/O error would have restarted the server or its pod.
    pub fn assert_undisturbed(&self, by: &str) {
        self.ledger.after(now(), TIMEOUT).unwrap();
        let pod = self.postgres.pod(0).unwrap();
        assert_eq!(pod["metadata"]["uid"], self.pod["metadata"]["uid"], "{by}");
        assert_eq!(pod["status"]["containerStatuses"][0]["restartCount"], 0, "{by}");
        let log = self.postgres.log(0).unwrap();
        assert!(!log.contains("Input/output error") && !log.contains("PANIC"), "{by}: {log}");
    }

    /// Checks every row, and returns the database without its client.
    pub fn finish(self) -> Postgres<'a> {
        println!(
            "{} acknowledged rows, none lost",
            self.ledger.audit().unwrap().acknowledged.len()
        );
        self.postgres
    }
}

/// The record of the applied objects needs its namespace beforehand.
pub fn install(lab: &Lab, commit: &Commit) {
    lab.run(&format!("kubectl create namespace {SYSTEM}"));
    lab.run(&commit.reconciliation());
    lab.ready(3);
}
