//! Decides whose backups count when several clusters have used a target.

use crate::backup::Backup;
use crate::error::{Error, Result};
use std::collections::BTreeMap;

/// The sequence number of the last backup of each cluster, of whatever volume.
pub(crate) struct Activity<'a>(BTreeMap<&'a str, u64>);

impl<'a> Activity<'a> {
    pub fn of(backups: &'a [Backup]) -> Self {
        let mut activity = BTreeMap::<&str, u64>::new();
        for Backup { manifest, .. } in backups {
            activity.insert(&manifest.cluster, manifest.sequence);
        }
        Self(activity)
    }

    /// Whether the cluster of `later` has taken the place of that of `earlier`: it began after the other
    /// had ended, and did not begin with an empty volume.
    fn succeeds(&self, later: &Backup, earlier: &Backup) -> bool {
        let later = &later.manifest;
        let earlier = &earlier.manifest;
        let has_inherited = !later.restored_from.is_empty() || later.volume_id == earlier.volume_id;
        has_inherited && self.0[earlier.cluster.as_str()] < later.cluster_since
    }

    /// Reduces the `history` of one name, oldest first, to the backups of one cluster and its predecessors.
    /// That is `own_cluster` unless it has been succeeded, or else the successor of all others.
    ///
    /// # Errors
    /// [`Error::Invalid`] with the candidates, if there is no such cluster.
    pub fn keep_one_line(&self, history: &mut Vec<&Backup>, own_cluster: &str) -> Result<()> {
        let candidates = last_of_each_cluster(history.iter().copied());
        let is_own =
            |backup: &Backup| !own_cluster.is_empty() && backup.manifest.cluster == own_cluster;
        let chosen = match candidates.iter().find(|last| is_own(last)) {
            // The other may be a test that was restored last night, or may have stood in for a week.
            Some(own) if candidates.iter().any(|other| self.succeeds(other, own)) => None,
            Some(own) => Some(own),
            None => match candidates.split_last() {
                Some((last, others)) if others.iter().all(|other| self.succeeds(last, other)) => {
                    Some(last)
                }
                _ => None,
            },
        };
        let Some(chosen) = chosen else {
            let name = history.first().map_or("", |backup| backup.manifest.name());
            return Err(several_clusters(name, &candidates));
        };
        history.retain(|Backup { manifest, .. }| {
            manifest.cluster == chosen.manifest.cluster
                || manifest.sequence < chosen.manifest.cluster_since
        });
        Ok(())
    }
}

/// Those of `backups` that one of `clusters` has written. Without `clusters`, all must be of one cluster.
///
/// # Errors
/// [`Error::Invalid`] with the candidates otherwise.
pub fn of_clusters(backups: &[Backup], clusters: &[String]) -> Result<Vec<Backup>> {
    let mut backups = backups.to_vec();
    if !clusters.is_empty() {
        backups.retain(|backup| clusters.iter().any(|cluster| backup.is_of_cluster(cluster)));
        return Ok(backups);
    }
    let candidates = last_of_each_cluster(backups.iter());
    if candidates.len() > 1 {
        return Err(several_clusters("the target", &candidates));
    }
    Ok(backups)
}

/// Both `backups` and the result are oldest first.
fn last_of_each_cluster<'a>(backups: impl Iterator<Item = &'a Backup>) -> Vec<&'a Backup> {
    let mut last: Vec<&Backup> = Vec::new();
    for backup in backups {
        last.retain(|other| other.manifest.cluster != backup.manifest.cluster);
        last.push(backup);
    }
    last
}

fn several_clusters(subject: &str, candidates: &[&Backup]) -> Error {
    let describe =
        |last: &&Backup| format!("{} (last backup {})", last.cluster_label(), last.describe());
    let list = Vec::from_iter(candidates.iter().map(describe)).join(", ");
    Error::invalid(
        "cluster",
        format!(
            "{subject} has backups of several clusters; choose with --cluster, or `cluster` in a BackupSource: {list}"
        ),
    )
}
