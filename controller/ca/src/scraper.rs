//! The Secret with Prometheus' client certificate, which allows reading metrics and nothing else.

use credentials::{CertificateAuthority, Error, Subject, TlsIdentity};
use k8s_openapi::ByteString;
use std::collections::BTreeMap;
use std::time::SystemTime;
use types::ClusterId;

pub const SECRET: &str = "holdfast-metrics";
/// The Secret's keys, in the order of the PEM blocks that the CA issues.
const KEYS: [&str; 3] = ["tls.key", "tls.crt", "ca.crt"];

type Data = BTreeMap<String, ByteString>;

/// New content for the Secret, if `data` is invalid, due for renewal, or from another CA.
pub fn renewed(
    data: &Data,
    ca: &CertificateAuthority,
    cluster: ClusterId,
    now: SystemTime,
) -> Result<Option<Data>, Error> {
    let parts = KEYS.iter().filter_map(|key| data.get(*key));
    let pem: String = parts.map(|part| String::from_utf8_lossy(&part.0)).collect();
    if TlsIdentity::parse(&pem)
        .is_ok_and(|has| (has.cluster, has.ca()) == (cluster, ca.fingerprint()) && !has.is_due(now))
    {
        return Ok(None);
    }
    let pem = ca.issue(cluster, Subject::Scraper)?;
    let begin = "-----BEGIN";
    let parts = pem.split(begin).skip(1).map(|part| ByteString(format!("{begin}{part}").into()));
    Ok(Some(KEYS.into_iter().map(String::from).zip(parts).collect()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn certificate_is_kept_until_it_is_due_or_the_ca_changes() {
        let cluster = ClusterId::default();
        let now = SystemTime::now();
        let [ours, next] = [(); 2].map(|()| CertificateAuthority::new(cluster).unwrap());
        let data = renewed(&Data::new(), &ours, cluster, now).unwrap().unwrap();
        let replaced = [(&ours, now), (&ours, now + credentials::LIFETIME / 2), (&next, now)]
            .map(|(ca, now)| renewed(&data, ca, cluster, now).unwrap().is_some());
        assert_eq!(replaced, [false, true, true]);
    }
}
