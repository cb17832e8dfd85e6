//! A field that was added at the very end of an encoded value, and is left out while it has its default.
//!
//! Until it is used the bytes are those of older software, so that nodes can be updated one by one. From then on older
//! software finds surplus bytes and stops, instead of overlooking the field. Nothing may be encoded behind such a value.

use core::fmt;
use core::marker::PhantomData;
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Before the field. Reading one byte fails at the end of the input only, which tells an absent field from a damaged one.
const MARK: u8 = 1;

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub(crate) fn serialize<T: Serialize, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    (MARK, value).serialize(to)
}

pub(crate) fn deserialize<'de, T: Deserialize<'de> + Default, D: Deserializer<'de>>(
    from: D,
) -> Result<T, D::Error> {
    from.deserialize_tuple(2, Field(PhantomData))
}

struct Field<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de> + Default> Visitor<'de> for Field<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mark and a field, or the end")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<T, A::Error> {
        match parts.next_element() {
            Ok(Some(MARK)) => {
                parts.next_element()?.ok_or_else(|| A::Error::invalid_length(1, &self))
            }
            Ok(_) => Err(A::Error::custom("surplus bytes")),
            Err(_) => Ok(T::default()),
        }
    }
}
