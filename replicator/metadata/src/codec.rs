//! The encoding of everything that this crate stores or sends: a format byte, then CBOR (RFC 8949)
//! in which a struct is a map from field numbers to values.
//!
//! A field's or variant's number is its position in the source, so new ones go last. Unknown fields
//! are skipped; an unknown variant is an error. docs/internals/formats.md has the rules for a
//! change.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;

/// Identifies the encoding itself. What may be encoded depends on the [`crate::ClusterVersion`].
const FORMAT: u8 = 11;

/// Why bytes could not be encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CodecError {
    #[error("empty record")]
    Empty,
    /// The record was written in another encoding.
    #[error("the record has format version {found}, but this build supports only version {FORMAT}")]
    Version { found: u8 },
    /// The record cannot be decoded, or has trailing bytes.
    #[error("malformed record: {0}")]
    Malformed(String),
}

impl From<serde_cbor_2::Error> for CodecError {
    fn from(error: serde_cbor_2::Error) -> Self {
        Self::Malformed(error.to_string())
    }
}

/// Encodes a command, an outcome or a state. Equal values have equal encodings.
///
/// # Errors
/// [`CodecError::Malformed`] if the value cannot be represented (no such value exists today).
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = vec![FORMAT];
    // Without `legacy_enums`, a variant with unnamed fields would be written by name.
    value
        .serialize(&mut serde_cbor_2::Serializer::new(&mut bytes).packed_format().legacy_enums())?;
    Ok(bytes)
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
    let (format, body) = bytes.split_first().ok_or(CodecError::Empty)?;
    if *format != FORMAT {
        return Err(CodecError::Version { found: *format });
    }
    let mut from = serde_cbor_2::Deserializer::from_slice(body);
    Ok((T::deserialize(&mut from)?, &body[from.byte_offset()..]))
}

/// Decodes an `Option<Option<T>>` field whose `None` is left out. CBOR has only one null.
pub(crate) fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Old {
        size: u8,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        size: u8,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        first: Option<u8>,
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
        second: Option<Option<u8>>,
    }

    #[test]
    fn added_fields_change_no_byte_until_they_are_used() -> Result<(), CodecError> {
        let old = Old { size: 7 };
        let unused = New { size: 7, first: None, second: None };
        let used = New { second: Some(None), ..unused };
        assert_eq!(encode(&old)?, [FORMAT, 0xa1, 0, 7]);
        assert_eq!(encode(&unused)?, encode(&old)?);
        assert_eq!(decode(&encode(&old)?), Ok(unused));
        assert_eq!(decode(&encode(&used)?), Ok(old));
        assert_eq!(decode(&encode(&used)?), Ok(used));
        Ok(())
    }
}
