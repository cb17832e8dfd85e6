//! The format on disk: where everything is, and how it is spelled. Bytes in, values out, and the reverse.
//!
//! Nothing here reads a disk or knows what a record does to the state. Begin with [`layout`].

pub(crate) mod block;
pub(crate) mod checkpoint;
pub(crate) mod crcs;
mod fields;
pub(crate) mod layout;
pub(crate) mod log_block;
pub(crate) mod lost;
pub(crate) mod overlay;
pub(crate) mod record;
pub(crate) mod signature;
pub(crate) mod sum_page;
pub(crate) mod superblock;
