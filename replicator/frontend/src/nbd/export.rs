//! What the server advertises to an NBD client: the volume, the supported commands and the maximum
//! request size.

use super::proto::flag;

/// Maximum payload of one request, in bytes (32 MiB, which clients assume). It is passed to the
/// device in fragments of at most [`types::MAX_IO`].
pub(super) const MAX_REQUEST: u32 = 32 << 20;

/// The flags advertised to every client. Structured replies add `SEND_DF`.
pub const TRANSMISSION_FLAGS: u16 = flag::HAS_FLAGS
    | flag::SEND_FLUSH
    | flag::SEND_FUA
    | flag::SEND_TRIM
    | flag::SEND_WRITE_ZEROES
    | flag::CAN_MULTI_CONN;

/// The one volume that a connection offers. A client selects it by its name or by the empty name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export {
    /// The volume id.
    pub name: String,
    /// Size in bytes.
    pub size: u64,
}

impl Export {
    pub(super) fn matches_name(&self, name: &[u8]) -> bool {
        name.is_empty() || name == self.name.as_bytes()
    }
}
