//! The ISR mark: a replica's own record of which replicas are in sync (R30).

use crate::epoch::Epoch;
use crate::id::ReplicaId;
use serde::{Deserialize, Serialize};

/// The most replicas that a mark can list. An ISR has at most six members, which happens if all
/// three replicas are being moved.
const CAPACITY: usize = 8;

/// Lists the replicas that Raft counts, or may be about to count, as in sync. An engine stores it
/// on its replicas whenever that set changes, so that the pools alone tell which replica is the
/// newest. A replica whose own mark does not list it is being resynced.
///
/// Later marks compare as greater. The default value means that no engine has used the replica.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct IsrMark {
    pub epoch: Epoch,
    /// Counts the marks of this epoch, from 1 to below 2^31.
    pub number: u32,
    /// Members other than the one on the engine's node may lack acknowledged, unflushed writes (R28).
    pub write_back: bool,
    /// A digest of each member's id, followed by zeros. Whole ids would not fit into a log record.
    members: [u32; CAPACITY],
}

impl IsrMark {
    /// The length of the encoded form in bytes.
    pub const LEN: usize = 8 + 4 + 4 * CAPACITY;

    #[must_use]
    pub fn new(epoch: Epoch, number: u32, replicas: impl IntoIterator<Item = ReplicaId>) -> Self {
        let mut members = [0; CAPACITY];
        for (member, id) in members.iter_mut().zip(replicas) {
            *member = digest(id);
        }
        Self { epoch, number, write_back: false, members }
    }

    /// This mark with [`Self::write_back`] set or cleared.
    #[must_use]
    pub fn with_write_back(self, write_back: bool) -> Self {
        Self { write_back, ..self }
    }

    /// Whether `replica` is a member.
    #[must_use]
    pub fn lists(&self, replica: ReplicaId) -> bool {
        self.members.contains(&digest(replica))
    }

    /// The number of members.
    #[must_use]
    pub fn members(&self) -> usize {
        self.members.iter().filter(|member| **member != 0).count()
    }

    /// The little-endian form that is stored on disk and sent on the wire.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[..8].copy_from_slice(&self.epoch.0.to_le_bytes());
        let number = self.number << 1 | u32::from(self.write_back);
        let words = core::iter::once(number).chain(self.members);
        for (chunk, word) in bytes[8..].chunks_exact_mut(4).zip(words) {
            chunk.copy_from_slice(&word.to_le_bytes());
        }
        bytes
    }

    /// The inverse of [`Self::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: &[u8; Self::LEN]) -> Self {
        let word = |at: usize| u32::from_le_bytes(core::array::from_fn(|i| bytes[at + i]));
        Self {
            epoch: Epoch(u64::from_le_bytes(core::array::from_fn(|i| bytes[i]))),
            number: word(8) >> 1,
            write_back: word(8) & 1 != 0,
            members: core::array::from_fn(|member| word(12 + 4 * member)),
        }
    }
}

/// 32 bits of a replica's id, which only have to differ among the replicas of one volume. Never 0.
fn digest(replica: ReplicaId) -> u32 {
    let id = replica.0.as_u128();
    (id % u128::from(u32::MAX)) as u32 + 1
}
