//! The losses that this node has found but could not record, for example while there was no leader.

use metadata::{ByteRanges, Losses};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use types::VolumeId;

/// By volume, the bytes in which they are. They are only in memory.
#[derive(Default)]
pub(crate) struct UnrecordedLosses(Mutex<BTreeMap<VolumeId, ByteRanges>>);

impl UnrecordedLosses {
    pub(crate) fn add(&self, volume: VolumeId, bytes: &ByteRanges) {
        let mut volumes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = volumes.entry(volume).or_default();
        *known = known.with(bytes).coarsened(Losses::MAX_LISTED);
    }

    pub(crate) fn take(&self) -> BTreeMap<VolumeId, ByteRanges> {
        core::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
