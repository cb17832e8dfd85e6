//! The wrapped data key of an encrypted volume.

use core::fmt;
use serde::{Deserialize, Serialize};

/// A volume's data key, wrapped by a passphrase that the cluster does not know.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrappedKey {
    /// Incremented with each passphrase. 0 means that there is no key yet, so the volume has never
    /// been written.
    pub generation: u64,
    /// The wrapped key, in the format of the `encryption` crate.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

/// Omits the key bytes, because a log file would keep them after the passphrase has been changed.
impl fmt::Debug for WrappedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WrappedKey").field("generation", &self.generation).finish_non_exhaustive()
    }
}
