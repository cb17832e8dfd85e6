//! Bounds the labels that a backup records of its claim. They reach the mover in one argument of its
//! Job, and each listing of the target repeats them.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use resources::ResourceExt as _;
use std::collections::BTreeMap;

/// In bytes of JSON, for one claim.
const MAX_CLAIM_BYTES: usize = 2 << 10;
/// For all claims of a group. Linux allows 128 KiB for an argument, which also has their names.
const MAX_GROUP_BYTES: usize = 64 << 10;

pub struct Labels {
    pub kept: BTreeMap<String, String>,
    /// How many did not fit.
    pub dropped: usize,
}

/// The shortest labels of `claim` that fit, if its group has `group_size` claims.
pub fn bounded(claim: &PersistentVolumeClaim, group_size: usize) -> Labels {
    // Kubernetes allows no character in a label that JSON would escape.
    let bytes = |key: &str, value: &str| key.len() + value.len() + r#""":"","#.len();
    let mut all = Vec::from_iter(claim.labels());
    all.sort_by_cached_key(|(key, value)| bytes(key, value));
    let mut free = MAX_CLAIM_BYTES.min(MAX_GROUP_BYTES / group_size.max(1));
    let mut kept = BTreeMap::new();
    for &(key, value) in &all {
        let Some(left) = free.checked_sub(bytes(key, value)) else { break };
        free = left;
        kept.insert(key.clone(), value.clone());
    }
    Labels { dropped: all.len() - kept.len(), kept }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn longest_labels_are_left_out_until_the_group_fits() {
        let mut claim = PersistentVolumeClaim::default();
        claim.labels_mut().insert("app".into(), "pg".into());
        assert_eq!(bounded(&claim, 100).dropped, 0);
        for number in 0..50 {
            claim.labels_mut().insert(format!("{number:060}"), String::new());
        }
        for (group_size, expected) in [(1, 20), (100, 41)] {
            let Labels { kept, dropped } = bounded(&claim, group_size);
            assert_eq!(kept["app"], "pg");
            assert_eq!(dropped, expected);
            assert!(json!(kept).to_string().len() * group_size <= MAX_GROUP_BYTES);
        }
    }
}
