//! Collects the actors' attempts, and compares them with the table in
//! docs/reference/permissions.md.

use anyhow::Result;
use kubernetes::fixture::{Fixture, Namespace};
use std::collections::BTreeSet;

const GUIDE: &str = include_str!("../../../../../docs/reference/permissions.md");
const HEADING: &str = "## What each actor can do";

/// The outcome of an attempt. The last field is a part of the refusal's message.
#[derive(Clone, Copy, Debug)]
pub enum Expected<'a> {
    Allowed,
    Rbac,
    /// Begins with the name of the ValidatingAdmissionPolicy.
    Policy(&'a str, &'a str),
    Ca(&'a str),
    Replicator(&'a str),
}

impl Expected<'_> {
    /// The last column of the table.
    fn cell(self) -> String {
        match self {
            Self::Allowed => "allowed".to_owned(),
            Self::Rbac => "refused by RBAC".to_owned(),
            Self::Policy(name, _) => format!("refused by policy `{name}`"),
            Self::Ca(_) => "refused by the CA".to_owned(),
            Self::Replicator(_) => "refused by the replicator".to_owned(),
        }
    }

    fn is_met_by(self, result: &Result<String>) -> bool {
        let Err(error) = result else { return matches!(self, Self::Allowed) };
        let message = format!("{error:#}");
        match self {
            Self::Allowed => false,
            Self::Rbac => message.contains("is forbidden: User"),
            Self::Policy(name, reason) => {
                message.contains(&format!("Policy '{name}'")) && message.contains(reason)
            }
            Self::Ca(reason) | Self::Replicator(reason) => message.contains(reason),
        }
    }
}

pub struct Stage {
    pub cluster: Fixture,
    pub namespace: Namespace,
    played: BTreeSet<String>,
    failures: Vec<String>,
}

impl Stage {
    pub fn new(cluster: Fixture) -> Self {
        let namespace = Namespace::new(&cluster, "holdfast-e2e-actors").unwrap();
        Self { cluster, namespace, played: BTreeSet::new(), failures: Vec::new() }
    }

    /// Records one try of a row. A row may be tried in several ways.
    pub fn record(
        &mut self,
        actor: &str,
        attempt: &str,
        expected: Expected<'_>,
        result: Result<String>,
    ) {
        if !expected.is_met_by(&result) {
            let outcome = result.map(|_| "allowed").map_err(|error| format!("{error:#}"));
            self.failures.push(format!("{actor}: {attempt}: {outcome:?}, not {expected:?}"));
        }
        self.played.insert(format!("| {actor} | {attempt} | {} |", expected.cell()));
    }

    /// Panics unless every outcome was as expected, and the table has exactly the rows that were played.
    pub fn finish(mut self) {
        let (_, section) = GUIDE.split_once(HEADING).unwrap();
        let body = section.lines().skip_while(|line| !line.starts_with("|---")).skip(1);
        let documented: BTreeSet<String> =
            body.take_while(|line| line.starts_with('|')).map(String::from).collect();
        for row in documented.difference(&self.played) {
            self.failures.push(format!("not played: {row}"));
        }
        for row in self.played.difference(&documented) {
            self.failures.push(format!("not documented: {row}"));
        }
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n"));
    }
}
