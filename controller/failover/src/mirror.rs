//! A copy of the cluster's volumes, for which the leader sends only the changes.

use crate::observe::Observed;
use client::Client;
use client::api::{ClusterVersion, GetClusterResponse};
use core::mem::take;
use k8s::Volumes;

/// The volumes as of the last read.
#[derive(Debug, Default)]
pub struct Mirror {
    volumes: Volumes,
    version: ClusterVersion,
}

impl Mirror {
    /// Reads the cluster, and fills in the fields that describe it. Each result must be passed to
    /// [`crate::decide`], because the next one does not repeat its changes.
    ///
    /// # Errors
    /// If no leader answers.
    pub async fn read(&mut self, client: &Client) -> Result<Observed, client::Error> {
        let response = client.cluster_changes(self.version.clone()).await?;
        Ok(self.apply(response))
    }

    fn apply(&mut self, mut cluster: GetClusterResponse) -> Observed {
        if !cluster.partial {
            self.volumes = Volumes::default();
        }
        let mut changed = take(&mut cluster.removed_volumes);
        let mut impaired = Vec::new();
        for id in &changed {
            self.volumes.remove_mut(id);
        }
        for volume in take(&mut cluster.volumes) {
            // Every response lists all impaired volumes.
            if volume.failed || !volume.full_nodes.is_empty() {
                impaired.push(volume.volume_id.clone());
            }
            changed.push(volume.volume_id.clone());
            self.volumes.insert_mut(volume.volume_id.clone(), volume);
        }
        self.version = ClusterVersion {
            cluster_id: cluster.cluster_id.clone(),
            term: cluster.term,
            applied: cluster.applied,
            impaired,
        };
        let changed = cluster.partial.then_some(changed);
        Observed { cluster, volumes: self.volumes.clone(), changed, ..Observed::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::api::Volume;

    #[test]
    fn partial_responses_amend_the_copy_and_others_replace_it() {
        let mut mirror = Mirror::default();
        // Partial, listed, removed; then the copy and its impaired volumes. Volume f has failed.
        for (partial, listed, removed, all, impaired) in
            [(false, "ab", "", "ab", ""), (true, "f", "a", "bf", "f"), (false, "c", "", "c", "")]
        {
            let volume =
                |id: char| Volume { volume_id: id.into(), failed: id == 'f', ..Volume::default() };
            let observed = mirror.apply(GetClusterResponse {
                partial,
                volumes: listed.chars().map(volume).collect(),
                removed_volumes: removed.chars().map(String::from).collect(),
                ..GetClusterResponse::default()
            });
            assert_eq!(observed.volumes.keys().cloned().collect::<String>(), all);
            assert_eq!(
                observed.changed.map(|ids| ids.concat()),
                partial.then(|| [removed, listed].concat())
            );
            assert_eq!(mirror.version.impaired.concat(), impaired);
        }
    }
}
