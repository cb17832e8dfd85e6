//! The records that a pool stores about its own volumes (R30).

use super::Scenario;
use super::scenario::{VOLUME, replica};
use crate::{Amendment, Catalog, CatalogEntry, Volume, encode};
use types::VolumeId;

fn entry(id: u8, applied: u64) -> CatalogEntry {
    let volume =
        Volume { volume: VolumeId::from_bytes([id; 16]), ..Scenario::new().volume().clone() };
    CatalogEntry { applied, volume, snapshots: Vec::new(), key: None }
}

fn catalog(applied: u64, entries: &[CatalogEntry]) -> Catalog {
    let volumes = entries.iter().map(|entry| (entry.volume.volume, entry.clone())).collect();
    Catalog { applied, volumes, ..Catalog::default() }
}

#[test]
fn amendments_advance_only_the_entries_that_were_current() {
    let mut bytes = encode(&catalog(10, &[entry(1, 10), entry(2, 4)])).unwrap();
    bytes.extend(encode(&Amendment { applied: 11, entries: vec![entry(3, 11)] }).unwrap());
    bytes.extend(encode(&Amendment { applied: 12, entries: Vec::new() }).unwrap());

    assert_eq!(
        Catalog::decode(&bytes),
        Ok(catalog(12, &[entry(1, 12), entry(2, 4), entry(3, 12)]))
    );
    assert!(Catalog::decode(&bytes[..bytes.len() - 1]).is_err(), "a partial amendment");
}

#[test]
fn orphan_is_described_by_the_last_entry_that_listed_it() {
    let volume = entry(1, 10).volume.volume;
    let mut catalog = catalog(10, &[entry(1, 10)]);
    catalog.orphans.insert(replica('a'), entry(1, 4));

    assert_eq!(catalog.entry(volume, replica('a')), Some(&entry(1, 4)));
    assert_eq!(catalog.entry(volume, replica('b')), Some(&entry(1, 10)));
    assert_eq!(catalog.entry(VOLUME, replica('b')), None);
}
