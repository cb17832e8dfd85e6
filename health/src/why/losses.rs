//! Explains lost blocks, also under the name of a snapshot or of a deleted volume.

use super::{Answer, Case, Explanation};
use crate::damage::{describe_losses, loss_condition, remedy};
use crate::observation::label;
use client::api::Volume;

impl Case<'_> {
    /// No in-sync replica can read some blocks of `volume`, which may not be recorded yet.
    pub(super) fn loss(&self, volume: &Volume) -> Explanation {
        let line = loss_condition(volume).cause();
        let finding = Explanation {
            next: remedy(self.seen, &[volume]),
            damaged_volume: Some(volume.volume_id.clone()),
            ..Explanation::new(line, format!("{}: {}", line.symptom, describe_losses(volume)))
        };
        finding.naming("VOLUME", label(volume))
    }

    /// Diagnoses the damaged snapshots that `name` matches, by their own name or by that of their
    /// deleted volume. Each answer comes with an unambiguous name.
    pub(super) fn damaged_snapshots(&self, name: &str) -> Vec<(String, Answer)> {
        let cluster = &self.seen.cluster;
        let mut found = Vec::new();
        if name.is_empty() {
            return found;
        }
        for volume in cluster.deleted_volumes.iter().filter(|volume| volume.has_lost_blocks()) {
            if [volume.name.as_str(), &volume.claim, &volume.volume_id].contains(&name) {
                let subject = format!("volume {} is deleted, but has snapshots", label(volume));
                let finding = Some(self.loss(volume));
                found.push((volume.volume_id.clone(), Answer { subject, finding }));
            }
        }
        for volume in cluster.volumes.iter().chain(&cluster.deleted_volumes) {
            let mut lost = volume.lost.iter();
            if let Some(run) = lost.find(|run| run.snapshot_name == name || run.snapshot_id == name)
            {
                let subject = format!("snapshot {name} of volume {}", label(volume));
                let finding = Some(self.loss(volume));
                found.push((run.snapshot_id.clone(), Answer { subject, finding }));
            }
        }
        found
    }
}
