//! PostgreSQL on an encrypted volume, and a running backup of that volume.

use super::backup;
use crate::installation::support::Lab;
use crate::installation::witness::Witness;
use kubernetes::fixture::{Namespace, now};
use kubernetes::postgres::Spec;

const CLASS: &str = include_str!("../../../../../examples/storageclass-encrypted.yaml");
const PASSPHRASE: &str = "kept through upgrades";

pub struct Workload<'a> {
    lab: &'a Lab,
    namespace: &'a Namespace,
    pub database: Witness<'a>,
    /// When the last step ended, in seconds since 1970.
    step_began: f64,
}

impl<'a> Workload<'a> {
    pub fn start(lab: &'a Lab, namespace: &'a Namespace) -> Self {
        let secret = format!(
            "{{apiVersion: v1, kind: Secret, metadata: {{name: volume-key}}, stringData: {{passphrase: {PASSPHRASE}}}}}"
        );
        namespace.apply(&format!("{CLASS}---\n{secret}")).unwrap();
        let spec = Spec { class: "holdfast-encrypted", ..Spec::default() };
        let database = Witness::with(lab, namespace, &spec);
        backup::start(lab, namespace);
        Self { lab, namespace, database, step_began: now() }
    }

    /// Waits for the rollout, clones the database's volume, and prints the step's longest pause.
    pub fn end_step(&mut self, step: &str) {
        self.lab.ready(3);
        self.lab.run(&format!(
            "kubectl holdfast snapshot create {step} --volume {}/data-pg-0
             echo {PASSPHRASE} | kubectl holdfast volume create {step} --from-snapshot {step} --key-file -",
            self.namespace.name
        ));
        self.database.assert_undisturbed(step);
        backup::wait_until_first_run_continues(self.lab);
        let pause = self.database.longest_pause_since(self.step_began);
        println!("{step}: longest pause {:.2} s, until {:.1}", pause.seconds, pause.ended);
        self.step_began = now();
    }

    /// Completes the backup, and checks every row.
    pub fn finish(self) {
        // Their times show whether a pause coincided with the restart of a replicator.
        self.lab.run("kubectl holdfast events");
        backup::finish(self.lab);
        self.database.finish();
    }
}
