//! The I/O limits of a volume: `iops_limit`, `bandwidth_limit`, `io_timeout_seconds` and
//! `write_through` in a StorageClass or VolumeAttributesClass.

use csi_common::RequestError;

/// Requests per second.
pub const IOPS_LIMIT: &str = "iops_limit";
/// Bytes per second.
pub const BANDWIDTH_LIMIT: &str = "bandwidth_limit";
/// How long I/O may wait for replicas or free space.
pub const IO_TIMEOUT: &str = "io_timeout_seconds";
/// Whether even a write without a flush waits for all in-sync replicas.
pub const WRITE_THROUGH: &str = "write_through";
const IOPS: &str = "none, 100 to 1000000";
const BANDWIDTH: &str = "none, 1Mi to 64Gi bytes per second (a Kubernetes quantity, such as 100Mi)";

/// `None` means not specified, and 0 means unlimited, as in the control API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Requests per second.
    pub iops: Option<u64>,
    /// Bytes per second.
    pub bandwidth: Option<u64>,
    /// Seconds; 0 is the node's timeout.
    pub io_timeout: Option<u64>,
    pub write_through: Option<bool>,
}

impl Limits {
    /// Parses one parameter. Returns false if `key` is not a limit.
    ///
    /// # Errors
    /// INVALID_ARGUMENT naming the value and what would be accepted.
    pub fn take(&mut self, key: &str, value: &str) -> Result<bool, RequestError> {
        let refused = |accepted| RequestError::invalid(format!("parameter {key}"), value, accepted);
        match key {
            IOPS_LIMIT => {
                let limit = number(value).filter(|limit| (100..=1_000_000).contains(limit));
                let limit = if value == "none" { Some(0) } else { limit };
                self.iops = Some(limit.ok_or_else(|| refused(IOPS))?);
            }
            BANDWIDTH_LIMIT => {
                let limit = types::parse_size(value)
                    .ok()
                    .filter(|limit| (1 << 20..=64 << 30).contains(limit));
                let limit = if value == "none" { Some(0) } else { limit };
                self.bandwidth = Some(limit.ok_or_else(|| refused(BANDWIDTH))?);
            }
            IO_TIMEOUT => {
                let limit = number(value).filter(|limit| types::IO_TIMEOUT_SECONDS.contains(limit));
                let limit = if value == "default" { Some(0) } else { limit };
                self.io_timeout = Some(limit.ok_or_else(|| refused("default, 10 to 86400"))?);
            }
            WRITE_THROUGH => {
                self.write_through = Some(value.parse().map_err(|_| refused("true, false"))?)
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Overrides these limits with those that `later` specifies.
    pub fn changed_by(self, later: Self) -> Self {
        Self {
            iops: later.iops.or(self.iops),
            bandwidth: later.bandwidth.or(self.bandwidth),
            io_timeout: later.io_timeout.or(self.io_timeout),
            write_through: later.write_through.or(self.write_through),
        }
    }

    /// Whether any limit is specified.
    pub fn any(self) -> bool {
        self != Self::default()
    }
}

/// Parses a decimal number without a sign.
fn number(text: &str) -> Option<u64> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn limits_are_numbers_with_the_suffixes_of_kubernetes() {
        for (key, value, iops, bandwidth) in [
            (IOPS_LIMIT, "100", Some(100), None),
            (IOPS_LIMIT, "1000000", Some(1_000_000), None),
            (IOPS_LIMIT, "none", Some(0), None),
            (BANDWIDTH_LIMIT, "1048576", None, Some(1 << 20)),
            (BANDWIDTH_LIMIT, "1Mi", None, Some(1 << 20)),
            (BANDWIDTH_LIMIT, "64Gi", None, Some(64 << 30)),
            (BANDWIDTH_LIMIT, "1.5Gi", None, Some(3 << 29)),
            (BANDWIDTH_LIMIT, "100M", None, Some(100_000_000)),
            (BANDWIDTH_LIMIT, "none", None, Some(0)),
        ] {
            let mut limits = Limits::default();
            assert!(limits.take(key, value).unwrap());
            assert_eq!(limits, Limits { iops, bandwidth, ..Limits::default() }, "{key}={value}");
        }
        assert!(!Limits::default().take("repl", "2").unwrap());
        for (key, value) in [
            (IOPS_LIMIT, "0"),
            (IOPS_LIMIT, "99"),
            (IOPS_LIMIT, "1000001"),
            (IOPS_LIMIT, "1k"),
            (IOPS_LIMIT, "+500"),
            (IOPS_LIMIT, ""),
            (BANDWIDTH_LIMIT, "0"),
            (BANDWIDTH_LIMIT, "1023Ki"),
            (BANDWIDTH_LIMIT, "65Gi"),
            (BANDWIDTH_LIMIT, "1Ti"),
            (BANDWIDTH_LIMIT, "99999999999999999999Gi"),
            (BANDWIDTH_LIMIT, "Mi"),
        ] {
            let error = Limits::default().take(key, value).unwrap_err().to_string();
            assert!(error.contains(key) && error.contains("accepted: none"), "{error}");
        }
    }
}
