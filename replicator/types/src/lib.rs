//! The basic types that all Holdfast crates share: ids, units, epochs, time and buffers.
//!
//! This crate must never read a clock, open a file or start a thread, because the state machines
//! built on it (`metadata`, `store`, `engine`) run both in production and in the simulator.
#![forbid(unsafe_code)]

mod block;
mod buf;
mod epoch;
mod error;
mod error_code;
mod failure_timeout;
mod id;
mod isr_mark;
mod lost;
mod panic;
pub mod plant;
mod process;
mod quantity;
mod time;
mod timeouts;
mod units;

pub use block::{BlockOp, BlockResult, IoId};
pub use buf::{Buf, BufMut, release_idle_buffers, set_buffer_budget};
pub use epoch::{Epoch, Era, EraStamp, IsrVersion};
pub use error::IoError;
pub use error_code::ErrorCode;
pub use failure_timeout::FailureTimeout;
pub use id::{
    BootId, ClusterId, EngineInstance, GroupSnapshotId, Incarnation, NodeId, ParseIdError, PoolId,
    ReplicaId, SnapshotId, VolumeId,
};
pub use isr_mark::IsrMark;
pub use lost::LostBlocks;
pub use panic::{Panic, catch_panic};
pub use process::{InSync, Process};
pub use quantity::{ParseSizeError, format_size, parse_size};
pub use time::Instant;
pub use timeouts::{IO_TIMEOUT_SECONDS, InvalidTimeout, Timeouts};
pub use units::*;

/// A hash map whose order is the same in every run, as state machines need. A tenant must not choose its keys.
#[allow(clippy::disallowed_types)]
pub type FixedMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::FixedState>;

/// CRC32C (Castagnoli) of `bytes`, the checksum of every frame, block and record (R15, R23).
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    // `crc-fast` is the faster one, but without carry-less multiplication it uses tables instead of the
    // CPU's CRC instruction. The default CPU types of hypervisors have only the latter.
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("pclmulqdq") {
        return crc_fast::crc32_iscsi(bytes);
    }
    ::crc32c::crc32c(bytes)
}

/// The 128-bit keyed hash (HighwayHash) by which replicas are compared (R19).
///
/// The key is the random id of the comparing engine, so an application cannot construct two blocks
/// that collide. A CRC is not sufficient: all blocks that end with their own CRC have the same CRC,
/// and PostgreSQL's pg_control and filesystem metadata contain such blocks.
#[must_use]
pub fn content_hash(key: EngineInstance, bytes: &[u8]) -> u128 {
    use highway::{HighwayHash as _, HighwayHasher, Key};
    if plant::planted(plant::Bug::CompareByCrc) {
        return crc32c(bytes).into();
    }
    let key = u128::from_le_bytes(*key.as_bytes());
    let low = key as u64;
    let high = (key >> 64) as u64;
    let [low, high] = HighwayHasher::new(Key([low, high, low, high])).hash128(bytes);
    u128::from(high) << 64 | u128::from(low)
}

/// Extends `crc`, the CRC32C of some preceding data, by `bytes`.
#[must_use]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    ::crc32c::crc32c_append(crc, bytes)
}

/// Whether all of `bytes` are zeros.
#[must_use]
pub fn is_zeros(bytes: &[u8]) -> bool {
    // Chunks without an early exit let the compiler vectorize the inner loop.
    bytes.chunks(64).all(|chunk| chunk.iter().fold(0, |any, byte| any | byte) == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page laid out like PostgreSQL's pg_control: content, its CRC32C, then zeros.
    fn page(number: u8) -> Vec<u8> {
        let mut page = vec![number; 288];
        page.extend_from_slice(&crc32c(&page).to_le_bytes());
        page.resize(8192, 0);
        page
    }

    #[test]
    fn is_zeros_detects_a_set_byte_at_any_position() {
        for len in [0, 1, 63, 64, 65, 200] {
            let mut bytes = vec![0; len];
            assert!(is_zeros(&bytes), "{len}");
            for at in 0..len {
                bytes[at] = 0x80;
                assert!(!is_zeros(&bytes), "{at} of {len}");
                bytes[at] = 0;
            }
        }
    }

    #[test]
    fn content_hash_distinguishes_pages_that_end_with_their_own_crc() {
        let first = page(1);
        let second = page(2);
        assert_eq!(crc32c(&first), crc32c(&second), "a CRC cannot distinguish these pages");
        let key = EngineInstance::from_bytes([7; 16]);
        assert_ne!(content_hash(key, &first), content_hash(key, &second));
        assert_ne!(content_hash(key, &first), content_hash(EngineInstance::default(), &first));
    }
}
