//! `replicator pool verify`.

use super::listing::Listing;
use super::scan::Scan;
use serde::Serialize;
use std::fmt;
use store::OfflinePool;

#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) intact: bool,
    damage: Vec<String>,
    notes: Vec<String>,
    images: Vec<Scan>,
}

impl Report {
    pub(super) fn of(pool: &mut OfflinePool<'_>) -> Self {
        let Listing { volumes, damage, notes, .. } = Listing::of(pool);
        let mut images = Vec::new();
        for volume in &volumes {
            let snapshots =
                volume.snapshots.iter().map(|snapshot| (Some(snapshot.label()), snapshot.image));
            let head = volume.head.map(|image| (None, image));
            for (snapshot, image) in head.into_iter().chain(snapshots) {
                let mut scan = Scan::new(volume.label(), snapshot);
                for chunk in pool.read(image) {
                    scan.add(&chunk);
                }
                images.push(scan);
            }
        }
        Self {
            intact: damage.is_empty() && images.iter().all(Scan::is_intact),
            damage,
            notes,
            images,
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for damage in &self.damage {
            writeln!(f, "Damage: {damage}")?;
        }
        for note in &self.notes {
            writeln!(f, "Note: {note}")?;
        }
        for scan in &self.images {
            scan.fmt(f)?;
        }
        if self.intact { writeln!(f, "No damaged data was found.") } else { Ok(()) }
    }
}
