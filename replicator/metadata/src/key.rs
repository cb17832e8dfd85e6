//! What the cluster knows of the key of an encrypted volume.

use core::fmt;
use serde::{Deserialize, Serialize};

/// A volume's data key, wrapped by a passphrase that the cluster does not know.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrappedKey {
    /// Counts its passphrases. 0: there is no key yet, so nothing was ever written.
    pub generation: u64,
    /// As the crate `encryption` makes them.
    pub bytes: Vec<u8>,
}

/// Without the bytes: a log would keep them beyond a change of the passphrase.
impl fmt::Debug for WrappedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WrappedKey").field("generation", &self.generation).finish_non_exhaustive()
    }
}
