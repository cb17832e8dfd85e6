//! What a backup reads.

use crate::error::Result;
use manifest::Manifest;

/// A snapshot, in segments of 1 MiB.
pub trait Source {
    fn manifest(&self) -> Manifest;

    /// The ascending segments that may differ from the snapshot `base`, or with "" from zeros. `None`
    /// if there is no such snapshot.
    fn changed(&self, base: &str) -> Result<Option<Vec<u32>>>;

    /// The data of `segments`, in order. After an error, it goes on with the next one.
    fn read<'a>(&'a self, segments: &'a [u32]) -> Box<dyn Iterator<Item = Result<Segment>> + 'a>;
}

/// One MiB of a snapshot.
#[derive(Debug)]
pub struct Segment {
    pub data: Vec<u8>,
    /// See [`Manifest::lost_offsets`].
    pub lost_offsets: Vec<u64>,
}
