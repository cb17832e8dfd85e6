//! How a real disk fails a read of a bad sector: late, and together with the reads that were merged with it.

use std::ops::Range;
use std::time::Duration;

/// How long an SSD, a NAS disk and a desktop disk retry before they report the error.
pub const DELAYS: [Duration; 3] =
    [Duration::from_secs(2), Duration::from_secs(7), Duration::from_secs(20)];

/// The largest request that the block layer may make of `reads[index]` and the other `reads` in flight, which
/// are byte ranges. Returns the indices of its reads, which all fail if one of them does.
#[must_use]
pub fn merged_with(reads: &[Range<u64>], index: usize) -> Vec<usize> {
    let mut request = reads[index].clone();
    let mut members = vec![index];
    while let Some(next) = reads.iter().position(|read| {
        !read.is_empty() && (read.start == request.end || read.end == request.start)
    }) {
        request.start = request.start.min(reads[next].start);
        request.end = request.end.max(reads[next].end);
        members.push(next);
    }
    members
}
