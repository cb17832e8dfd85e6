//! The protocol between an engine and its replicas: messages, their frames and checksums.
//!
//! This crate is the only interface between `engine` and `store`: a local replica receives the same
//! messages, without a socket. It does no I/O, and it validates every length before using it.
#![forbid(unsafe_code)]

mod decode;
mod frame;
mod message;

pub use decode::{DecodeError, Decoder, Feedback, Receive};
pub use frame::{Encoded, Frame, HEADER, MAX_DIRTY, MAX_PAYLOAD, Signals, acknowledgement, encode};
pub use message::{Hello, Reply, Request, Role, SealInfo, StoredSnapshot, SyncPoint, WireError};

/// The protocol version, sent in every frame header. A peer with any other version is refused with
/// [`DecodeError::Version`].
///
/// Increment it for every incompatible change, and add a line here.
///
/// - 6: the first released version.
pub const VERSION: u16 = 6;
