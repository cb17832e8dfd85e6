//! A database that commits rows while Holdfast is changed, and must not notice anything.

use super::support::Lab;
use kubernetes::TIMEOUT;
use kubernetes::fixture::{Namespace, now};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};
use serde_json::Value;

/// The CPU request of the database and its client. If they wait for CPU time while other pods start,
/// their pauses say nothing about the volume.
const MILLICORES: u32 = 200;

/// The time between two commits.
pub struct Pause {
    pub seconds: f64,
    /// In seconds since 1970.
    pub ended: f64,
}

pub struct Witness<'a> {
    postgres: Postgres<'a>,
    ledger: Ledger<'a>,
    pod: Value,
}

impl<'a> Witness<'a> {
    pub fn start(lab: &'a Lab, namespace: &'a Namespace) -> Self {
        Self::with(lab, namespace, &Spec::default())
    }

    pub fn with(lab: &'a Lab, namespace: &'a Namespace, spec: &Spec) -> Self {
        namespace.request_cpu(MILLICORES).unwrap();
        let postgres = Postgres::start(&lab.0, namespace, spec).unwrap();
        let ledger = Ledger::connected(&lab.0, namespace, &postgres.node(0).unwrap()).unwrap();
        Self { pod: postgres.pod(0).unwrap(), postgres, ledger }
    }

    pub fn node(&self) -> &str {
        self.pod["spec"]["nodeName"].as_str().unwrap()
    }

    /// The longest of the pauses that ended after `time`.
    pub fn longest_pause_since(&self, time: f64) -> Pause {
        let rows = self.ledger.record().unwrap().acknowledged;
        let pauses = rows
            .windows(2)
            .map(|pair| Pause { seconds: pair[1].at - pair[0].at, ended: pair[1].at });
        let recent = pauses.filter(|pause| pause.ended > time);
        recent.max_by(|a, b| a.seconds.total_cmp(&b.seconds)).unwrap()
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
