//! The on-disk format: the layout of a pool and the encoding of its metadata.
//!
//! This module only encodes and decodes. It does not read a disk or interpret records. Start with
//! [`layout`].

pub(crate) mod block;
pub(crate) mod catalog;
pub(crate) mod checkpoint;
pub(crate) mod checksum_page;
pub(crate) mod crcs;
mod fields;
pub(crate) mod geometry;
pub(crate) mod known_damage;
pub(crate) mod label;
pub(crate) mod layout;
pub(crate) mod log_block;
pub(crate) mod lost;
pub(crate) mod record;
pub(crate) mod redirect;
pub(crate) mod redundancy;
pub(crate) mod signature;
pub(crate) mod span;
pub(crate) mod superblock;
