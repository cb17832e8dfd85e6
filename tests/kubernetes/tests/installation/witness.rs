//! A database that commits rows while Holdfast is changed, and must not notice anything.

use super::support::Lab;
use kubernetes::TIMEOUT;
use kubernetes::fixture::{Namespace, now};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};
use serde_json::Value;

/// The time between two commits, as the client saw it.
struct Pause {
    seconds: f64,
    /// In seconds since 1970.
    ended: f64,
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
        let postgres = Postgres::start(&lab.0, namespace, spec).unwrap();
        postgres.log_slow_statements(0).unwrap();
        let ledger = Ledger::start(&lab.0, namespace, &postgres.node(0).unwrap()).unwrap();
        Self { pod: postgres.pod(0).unwrap(), postgres, ledger }
    }

    pub fn node(&self) -> &str {
        self.pod["spec"]["nodeName"].as_str().unwrap()
    }

    /// Describes the longest waits after `time`. The server's is that for the volume. The client's
    /// also includes starting `psql`, DNS and connecting.
    pub fn describe_pauses_since(&self, time: f64) -> String {
        let statement = self.postgres.slowest_statement_since(0, time).unwrap();
        let Pause { seconds, ended } = self.longest_pause_since(time);
        format!("slowest commit {statement:.2} s, longest pause {seconds:.2} s until {ended:.1}")
    }

    /// The longest of the pauses that ended after `time`.
    fn longest_pause_since(&self, time: f64) -> Pause {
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
        println!("failed attempts:\n{}", self.ledger.failures().unwrap());
        println!(
            "{} acknowledged rows, none lost",
            self.ledger.audit().unwrap().acknowledged.len()
        );
        self.postgres
    }
}
