//! Switches io_uring on where a distribution has switched it off, as RHEL does.

use anyhow::{Context as _, Result};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// Linux has this setting from 6.6 on.
pub const SYSCTL: &str = "/proc/sys/kernel/io_uring_disabled";
const FOR_ALL: &str = "2";
const FOR_UNPRIVILEGED: &str = "1";

/// Lets privileged processes use io_uring until the next boot. Others gain nothing and lose nothing.
///
/// # Errors
/// If `sysctl` exists and cannot be read or written.
pub fn enable_for_privileged(sysctl: &Path) -> Result<()> {
    let written = match fs::read_to_string(sysctl) {
        Ok(disabled) if disabled.trim() == FOR_ALL => fs::write(sysctl, FOR_UNPRIVILEGED),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    written.with_context(|| format!("node.enableIoUring: cannot set {}", sysctl.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_ban_for_all_is_changed() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let sysctl = directory.path().join("io_uring_disabled");
        enable_for_privileged(&sysctl)?;
        assert!(!sysctl.exists(), "an older kernel has no such setting");
        for (before, after) in [("0\n", "0"), ("1\n", "1"), ("2\n", "1")] {
            fs::write(&sysctl, before)?;
            enable_for_privileged(&sysctl)?;
            assert_eq!(fs::read_to_string(&sysctl)?.trim(), after);
        }
        Ok(())
    }
}
