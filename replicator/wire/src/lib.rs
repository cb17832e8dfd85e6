//! The protocol between an engine and its replicas: messages, their frames and checksums.
//!
//! This crate is the only interface between `engine` and `store`: a local replica receives the same
//! messages, without a socket. It does no I/O, and it validates every length before using it.
#![forbid(unsafe_code)]

mod blocks;
mod checksum;
mod decode;
mod frame;
mod message;

pub use checksum::{BlockCrcs, Checksum};
pub use decode::{DecodeError, Decoder, Feedback, Receive};
pub use frame::{Encoded, Frame, HEADER, MAX_DIRTY, MAX_PAYLOAD, Signals, acknowledgement, encode};
pub use message::{
    Block, Digest, DiskCache, Durability, Hello, Reply, Request, Role, SealInfo, StoredSnapshot,
    SyncPoint, WireError,
};

/// The protocol versions of this build, which every frame header names. A connection uses the newest
/// that both ends support ([`Decoder::version`]).
///
/// A version only adds kinds of frames, or gives a meaning to bytes that were zero.
/// docs/internals/formats.md lists the versions.
pub const VERSIONS: core::ops::RangeInclusive<u8> = 1..=1;
