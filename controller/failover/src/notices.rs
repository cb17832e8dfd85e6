//! Deduplicates the notices that nodes report, so that each becomes an Event once.

use client::api::Notice;
use std::collections::BTreeMap;

/// The notices in each node's last response.
#[derive(Debug, Default)]
pub struct Relay(BTreeMap<String, Vec<Notice>>);

impl Relay {
    /// Returns the notices that were not in the previous response of `node`.
    pub fn unseen(&mut self, node: &str, notices: &[Notice]) -> Vec<Notice> {
        let before = self.0.insert(node.to_owned(), notices.to_vec()).unwrap_or_default();
        notices.iter().filter(|notice| !before.contains(notice)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_notice_is_relayed_once_per_node() {
        let notice = |unix_ms| Notice { reason: "Test".into(), unix_ms, ..Notice::default() };
        let mut relay = Relay::default();
        let first = [notice(1)];
        let both = [notice(1), notice(700_000)];
        assert_eq!(relay.unseen("n1", &first), first);
        assert_eq!(relay.unseen("n1", &first), []);
        assert_eq!(relay.unseen("n2", &first), first);
        assert_eq!(relay.unseen("n1", &both), both[1..]);
        assert_eq!(relay.unseen("n1", &[]), []);
    }
}
