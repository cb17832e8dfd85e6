//! The result of checking one requirement.

use core::fmt;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    Ok,
    /// Holdfast works with a restriction, or the check could not be made.
    Warning,
    Missing,
}

/// `holdfast preflight` reads these fields as JSON.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Check {
    pub name: &'static str,
    pub outcome: Outcome,
    /// What was found and, unless it is in order, what to do.
    pub detail: String,
}

impl Outcome {
    pub fn of(self, name: &'static str, detail: impl Into<String>) -> Check {
        Check { name, outcome: self, detail: detail.into() }
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name, self.detail)
    }
}
