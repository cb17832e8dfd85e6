//! The Secret with which Prometheus reads the metrics: a certificate that opens nothing else.

use credentials::{Authority, Error, Holder, Present};
use k8s_openapi::ByteString;
use std::collections::BTreeMap;
use std::time::SystemTime;
use types::ClusterId;

/// Its name.
pub const SECRET: &str = "holdfast-metrics";
/// Its keys, in the order of [`Authority::issue`].
const KEYS: [&str; 3] = ["tls.key", "tls.crt", "ca.crt"];

type Data = BTreeMap<String, ByteString>;

/// What is to replace `data`, if that is damaged, due, or of another authority.
pub fn renewed(
    data: &Data,
    authority: &Authority,
    cluster: ClusterId,
    now: SystemTime,
) -> Result<Option<Data>, Error> {
    let parts = KEYS.iter().filter_map(|key| data.get(*key));
    let pem: String = parts.map(|part| String::from_utf8_lossy(&part.0)).collect();
    if Present::parse(&pem).is_ok_and(|has| {
        (has.cluster, has.authority()) == (cluster, authority.fingerprint()) && !has.is_due(now)
    }) {
        return Ok(None);
    }
    let (pem, begin) = (authority.issue(cluster, Holder::Scraper)?, "-----BEGIN");
    let parts = pem.split(begin).skip(1).map(|part| ByteString(format!("{begin}{part}").into()));
    Ok(Some(KEYS.into_iter().map(String::from).zip(parts).collect()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn it_stays_until_it_is_due_or_the_authority_changes() {
        let (cluster, now) = (ClusterId::default(), SystemTime::now());
        let [ours, next] = [(); 2].map(|()| Authority::new(cluster).unwrap());
        let data = renewed(&Data::new(), &ours, cluster, now).unwrap().unwrap();
        let replaced = [(&ours, now), (&ours, now + credentials::LIFETIME / 2), (&next, now)]
            .map(|(authority, now)| renewed(&data, authority, cluster, now).unwrap().is_some());
        assert_eq!(replaced, [false, true, true]);
    }
}
