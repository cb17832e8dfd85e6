//! The `sync_seconds` setting: how long unsynced writes may stay in the page cache of one node.

use crate::RequestError;
use core::time::Duration;

/// Key in a volume's context: [`SyncWithin`] in seconds, 0 for never; absent: the default.
pub const CONTEXT_SYNC: &str = "holdfast.dev/sync-seconds";

/// After a minute Linux has written everything back anyway.
const MAX_SECONDS: u64 = 60;

/// Writes to a filesystem are sent to all replicas within this time. `None` leaves write-back to
/// the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncWithin(pub Option<Duration>);

impl Default for SyncWithin {
    fn default() -> Self {
        Self(Some(Duration::from_secs(1)))
    }
}

impl SyncWithin {
    /// Parses whole seconds. `field` is named in the error.
    ///
    /// # Errors
    /// INVALID_ARGUMENT.
    pub fn parse(field: &str, text: &str) -> Result<Self, RequestError> {
        let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let seconds = if digits { text.parse().ok() } else { None };
        match seconds.filter(|seconds| *seconds <= MAX_SECONDS) {
            Some(0) => Ok(Self(None)),
            Some(seconds) => Ok(Self(Some(Duration::from_secs(seconds)))),
            None => Err(RequestError::invalid(field, text, "0 (never) to 60 seconds")),
        }
    }

    /// In seconds, as [`Self::parse`] reads them.
    #[must_use]
    pub fn seconds(self) -> u64 {
        self.0.map_or(0, |within| within.as_secs())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn whole_seconds_up_to_a_minute() {
        assert_eq!(SyncWithin::parse("x", "0").unwrap(), SyncWithin(None));
        for (text, seconds) in [("1", 1), ("60", 60)] {
            let parsed = SyncWithin::parse("x", text).unwrap();
            assert_eq!(parsed, SyncWithin(Some(Duration::from_secs(seconds))));
            assert_eq!(parsed.seconds(), seconds);
        }
        for text in ["", "61", "-1", "+1", "1s", "0.5", " 1", "none", "99999999999999999999"] {
            let error = SyncWithin::parse("parameter sync_seconds", text).unwrap_err().to_string();
            let wanted = format!("parameter sync_seconds {text:?} is not accepted; accepted: 0");
            assert!(error.starts_with(&wanted), "{error}");
        }
    }
}
