//! The encoding of everything that this crate stores or sends: one version byte, then postcard.

use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;

/// The format version. Postcard encodes fields and variants by position, so after a release any
/// change to an encoded type needs a new number.
const VERSION: u8 = 10;

/// Why bytes could not be encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CodecError {
    #[error("empty record")]
    Empty,
    /// The record was written by a different version of the software.
    #[error(
        "the record has format version {found}, but this build supports only version {VERSION}"
    )]
    Version { found: u8 },
    /// The record cannot be decoded, or has trailing bytes.
    #[error("malformed record: {0}")]
    Malformed(String),
}

/// Encodes a command, an outcome or a state.
///
/// # Errors
/// [`CodecError::Malformed`] if the value cannot be represented (no such value exists today).
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    postcard::to_extend(value, vec![VERSION]).map_err(|e| CodecError::Malformed(e.to_string()))
}

/// Decodes the output of [`encode`].
///
/// # Errors
/// [`CodecError`] for an unknown version and for malformed or trailing bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    match take(bytes)? {
        (value, []) => Ok(value),
        (_, rest) => Err(CodecError::Malformed(format!("{} trailing bytes", rest.len()))),
    }
}

/// Like [`decode`], but also returns the bytes that follow the value.
pub(crate) fn take<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), CodecError> {
    let (version, body) = bytes.split_first().ok_or(CodecError::Empty)?;
    if *version != VERSION {
        return Err(CodecError::Version { found: *version });
    }
    postcard::take_from_bytes(body).map_err(|e| CodecError::Malformed(e.to_string()))
}
