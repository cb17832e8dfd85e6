//! The credentials of the CSI controller plugin, in a file that the containers of a pod share.

use credentials::{CertificateAuthority, Error, Subject, file};
use std::path::Path;
use std::time::SystemTime;
use types::ClusterId;

/// Writes new credentials to `path` if it has none from `ca`, or if they are due at `now`. The file
/// is in memory, so this does not block.
pub(crate) fn renew(
    path: &Path,
    ca: &CertificateAuthority,
    cluster: ClusterId,
    now: SystemTime,
) -> Result<(), Error> {
    if let Ok(current) = file::read(path)
        && current.cluster == cluster
        && current.ca() == ca.fingerprint()
        && !current.is_due(now)
    {
        return Ok(());
    }
    file::install(path, &ca.issue(cluster, Subject::Controller)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use core::time::Duration;
    use credentials::{Credentials, LIFETIME};
    use std::fs::read_to_string;

    const CLUSTER: &str = "5c1e3b1a-0000-4000-8000-000000000001";

    #[test]
    fn file_is_rewritten_only_when_it_is_due_or_the_ca_has_changed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("csi.pem");
        let cluster = CLUSTER.parse().unwrap();
        let ca = CertificateAuthority::new(cluster).unwrap();
        let renewed = |ca: &CertificateAuthority, now| {
            renew(&path, ca, cluster, now).unwrap();
            read_to_string(&path).unwrap()
        };

        let first = renewed(&ca, SystemTime::now());
        assert_eq!(renewed(&ca, SystemTime::now()), first);
        assert_ne!(renewed(&ca, SystemTime::now() + LIFETIME), first);

        let next_ca = CertificateAuthority::new(cluster).unwrap();
        renewed(&next_ca, SystemTime::now());
        let identity = file::read(&path).unwrap();
        assert_eq!(identity.ca(), next_ca.fingerprint());
        assert!(identity.previous_ca_expires_at().is_some(), "nodes of the old CA stay reachable");
    }

    #[tokio::test(start_paused = true)]
    async fn plugin_that_starts_first_gets_the_credentials() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("csi.pem");
        let plugin = Credentials::follow_once_created(&path);
        assert!(plugin.current().is_none());

        let cluster = CLUSTER.parse().unwrap();
        let ca = CertificateAuthority::new(cluster).unwrap();
        renew(&path, &ca, cluster, SystemTime::now()).unwrap();
        // The clock is simulated.
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(plugin.current().unwrap().subject, Subject::Controller);
    }
}
