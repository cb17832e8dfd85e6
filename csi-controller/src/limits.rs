//! The I/O limits of a volume: `iops_limit`, `bandwidth_limit`, `io_timeout_seconds` and
//! `write_through` in a StorageClass or VolumeAttributesClass.

use crate::keys::{BANDWIDTH_LIMIT, IO_TIMEOUT, IOPS_LIMIT, WRITE_THROUGH};
use core::ops::RangeInclusive;

const IOPS: RangeInclusive<u64> = 100..=1_000_000;
const BANDWIDTH: RangeInclusive<u64> = 1 << 20..=64 << 30;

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
    /// Parses one parameter. Returns `None` if `key` is not a limit, or `value` is invalid.
    pub fn set(&mut self, key: &str, value: &str) -> Option<()> {
        match (key, value) {
            (IOPS_LIMIT, "none") => self.iops = Some(0),
            (IOPS_LIMIT, _) => {
                self.iops = Some(number(value).filter(|limit| IOPS.contains(limit))?)
            }
            (BANDWIDTH_LIMIT, "none") => self.bandwidth = Some(0),
            (BANDWIDTH_LIMIT, _) => {
                let limit = types::parse_size(value).ok();
                self.bandwidth = Some(limit.filter(|limit| BANDWIDTH.contains(limit))?);
            }
            (IO_TIMEOUT, "default") => self.io_timeout = Some(0),
            (IO_TIMEOUT, _) => {
                let limit = number(value).filter(|limit| types::IO_TIMEOUT_SECONDS.contains(limit));
                self.io_timeout = Some(limit?);
            }
            (WRITE_THROUGH, _) => self.write_through = Some(value.parse().ok()?),
            _ => return None,
        }
        Some(())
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
            limits.set(key, value).unwrap();
            assert_eq!(limits, Limits { iops, bandwidth, ..Limits::default() }, "{key}={value}");
        }
        assert_eq!(Limits::default().set("repl", "2"), None);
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
            assert_eq!(Limits::default().set(key, value), None, "{key}={value}");
        }
    }
}
