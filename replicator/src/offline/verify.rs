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
            let snapshots = volume.snapshots.iter().map(|it| (Some(it.label()), it.image));
            for (snapshot, image) in volume.head.map(|it| (None, it)).into_iter().chain(snapshots) {
                let mut scan = Scan::new(volume.label(), snapshot);
                pool.read(image).for_each(|chunk| scan.add(&chunk));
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
        self.damage.iter().try_for_each(|it| writeln!(f, "Damage: {it}"))?;
        self.notes.iter().try_for_each(|it| writeln!(f, "Note: {it}"))?;
        self.images.iter().try_for_each(|scan| scan.fmt(f))?;
        if self.intact { writeln!(f, "No damaged data was found.") } else { Ok(()) }
    }
}
