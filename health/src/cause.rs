//! One row of the troubleshooting table, and the messages that lead to it.

use types::ErrorCode;

/// In a pattern, stands for any text.
const WILDCARD: &str = " … ";

/// A known problem, with its explanation and remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cause {
    /// What the operator observes, as a phrase without a final period.
    pub symptom: &'static str,
    /// Why it happens, in whole sentences.
    pub cause: &'static str,
    /// What to do, in whole sentences. `NODE` and `VOLUME` are replaced by names when known.
    pub next: &'static str,
    /// The codes of Holdfast's own errors that have this cause.
    pub(crate) codes: &'static [ErrorCode],
    /// Patterns for the messages of other programs, such as kubelet and the scheduler, which have
    /// no codes. Never add a pattern for a message that Holdfast writes.
    pub(crate) patterns: &'static [&'static str],
}

impl Cause {
    pub(crate) const fn new(
        symptom: &'static str,
        cause: &'static str,
        next: &'static str,
    ) -> Self {
        Self { symptom, cause, next, codes: &[], patterns: &[] }
    }

    pub(crate) const fn codes(self, codes: &'static [ErrorCode]) -> Self {
        Self { codes, ..self }
    }

    pub(crate) const fn patterns(self, patterns: &'static [&'static str]) -> Self {
        Self { patterns, ..self }
    }

    /// Whether this row explains `message`. If the message has a code, its text is ignored.
    pub(crate) fn explains(&self, message: &str) -> bool {
        match ErrorCode::find(message) {
            Some(code) => self.codes.contains(&code),
            None => self.patterns.iter().any(|pattern| matches(pattern, message)),
        }
    }
}

/// Whether the parts of `pattern` occur in `text`, in order.
fn matches(pattern: &str, text: &str) -> bool {
    let mut rest = text;
    for part in pattern.split(WILDCARD) {
        let Some((_, after)) = rest.split_once(part) else { return false };
        rest = after;
    }
    true
}
