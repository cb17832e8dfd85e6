//! Why a class is not measured.

/// `reason` goes into the report, so it consists only of our own words. `detail` may name hosts and
/// secrets, and is only printed on standard error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub reason: String,
    pub detail: String,
}

impl Failure {
    pub fn new(reason: impl Into<String>, detail: impl Into<String>) -> Self {
        // It may quote an Event or a pod's output, which must not send commands to the terminal.
        Self { reason: reason.into(), detail: detail.into().replace(char::is_control, " ") }
    }

    pub fn of(reason: impl Into<String>, error: &anyhow::Error) -> Self {
        Self::new(reason, format!("{error:#}"))
    }

    /// The line for standard error.
    pub fn line(&self, class: &str) -> String {
        let Self { reason, detail } = self;
        let detail = if detail.is_empty() { String::new() } else { format!("\n  {detail}") };
        format!("Class {class} is not measured: {reason}.{detail}")
    }
}
