//! The `failover_delay_seconds` setting: how long a pod waits for its node before it is moved.

use crate::RequestError;
use core::time::Duration;

/// Key of the delay in a volume's context, and of the pod annotation that overrides it.
pub const FAILOVER_DELAY: &str = "holdfast.dev/failover-delay-seconds";

const MAX_SECONDS: u64 = 3600;

/// Parses whole seconds. `field` is named in the error.
///
/// # Errors
/// INVALID_ARGUMENT.
pub fn failover_delay(field: &str, text: &str) -> Result<Duration, RequestError> {
    let seconds = text.parse().ok().filter(|seconds| *seconds <= MAX_SECONDS);
    let invalid = || RequestError::invalid(field, text, format!("0 to {MAX_SECONDS} seconds"));
    seconds.map(Duration::from_secs).ok_or_else(invalid)
}
