//! The packs that are known to be damaged. Each has a note in the target, because an append-only target
//! can neither delete the pack nor correct the index.
//!
//! A note only makes readers prefer, and writers create, another copy. So a wrong one loses no data.

use crate::error::Result;
use crate::target::Target;
use rustic_core::Id;
use std::collections::BTreeSet;

const FOLDER: &str = "holdfast/damaged";

/// The ids of packs.
pub type Packs = BTreeSet<Id>;

fn path(pack: &Id) -> String {
    format!("{FOLDER}/{}", pack.to_hex().as_str())
}

pub fn known(target: &Target) -> Result<Packs> {
    let notes = target.list(FOLDER)?;
    Ok(notes.iter().filter_map(|note| note.location.filename()?.parse().ok()).collect())
}

/// Idempotent, also where nothing can be overwritten.
pub fn record(target: &Target, pack: &Id) -> Result<()> {
    if target.size(&path(pack))?.is_some() {
        return Ok(());
    }
    target.check_mounted()?;
    target.put(&path(pack), "damaged\n")
}

pub fn forget(target: &Target, pack: &Id) -> Result<()> {
    target.delete(&path(pack))
}
