//! The cluster version, which says what formats and rules all members use, whatever their builds
//! could do (R33).

use crate::codec;
use core::fmt;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use types::ErrorCode;

/// The release of this build.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// A cluster version. docs/internals/formats.md lists what each has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The version of release 0.4.0. A new cluster starts with it, so that its first log is the
    /// same in all builds.
    pub const FIRST: Self = Self(3);
    /// The version of release 0.5.0.
    pub const LAST_COPY: Self = Self(4);
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The cluster versions in which a build can take part, including both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    pub oldest: ClusterVersion,
    pub newest: ClusterVersion,
}

impl Default for Versions {
    /// Those of a node that has never said. They are part of the replicated state, so they cannot change.
    fn default() -> Self {
        Self { oldest: ClusterVersion(1), newest: ClusterVersion(1) }
    }
}

/// A build cannot take part in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "{} the cluster has version {cluster}, but Holdfast {RELEASE} supports cluster {supported}; \
     {} (docs/tasks/install/upgrade.md)",
    ErrorCode::VersionMismatch,
    self.way_out()
)]
pub struct UnsupportedVersion {
    pub cluster: ClusterVersion,
    pub supported: Versions,
}

impl UnsupportedVersion {
    fn way_out(&self) -> String {
        if self.cluster < ClusterVersion::FIRST {
            return "first upgrade to 0.4.0 (commit 158efed4), and run `holdfast cluster finalize`"
                .into();
        }
        format!("run a release that supports version {}", self.cluster)
    }
}

impl Versions {
    /// Those of this build.
    pub const SUPPORTED: Self = Self { oldest: ClusterVersion::FIRST, newest: ClusterVersion(4) };

    /// Those of the catalogs that this build reads. A pool that was missing during an upgrade still has an
    /// older catalog, which is no reason to give it up.
    pub const OF_CATALOGS: Self = Self { oldest: ClusterVersion(1), ..Self::SUPPORTED };

    #[must_use]
    pub fn contains(self, version: ClusterVersion) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }

    pub(crate) fn check(self, cluster: ClusterVersion) -> Result<(), UnsupportedVersion> {
        if !self.contains(cluster) {
            return Err(UnsupportedVersion { cluster, supported: self });
        }
        Ok(())
    }

    /// Checks the version of an encoded state or catalog, even if this build cannot decode the rest.
    ///
    /// # Errors
    /// If it is out of range. Malformed bytes pass, and are left to their decoder.
    pub fn check_encoded(self, bytes: &[u8]) -> Result<(), UnsupportedVersion> {
        #[derive(Deserialize)]
        struct Head {
            version: ClusterVersion,
        }
        codec::take(bytes).map_or(Ok(()), |(Head { version }, _)| self.check(version))
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { oldest, newest } = self;
        if oldest == newest {
            write!(f, "version {oldest}")
        } else {
            write!(f, "versions {oldest} to {newest}")
        }
    }
}

/// The software that a node runs. The default stands for a node that has never said.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// Such as `0.4.0`. Informational only.
    pub release: String,
    pub versions: Versions,
}

impl Build {
    #[must_use]
    pub fn current() -> Self {
        Self { release: RELEASE.into(), versions: Versions::SUPPORTED }
    }
}
