//! A volume's data key, and how a passphrase wraps it.
//!
//! ```text
//! wrapped: format (1 byte) | salt (16) | encrypted data key (64) | tag (16)
//! ```

use core::fmt;
use core::num::NonZeroU32;
use core::ops::RangeInclusive;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use ring::rand::{SecureRandom as _, SystemRandom};
use std::sync::Arc;
use thiserror::Error;
use zeroize::Zeroizing;

/// The format of a wrapped key. 1: PBKDF2-HMAC-SHA256 with [`ITERATIONS`] and AES-256-GCM, around a
/// key for AES-256-XTS.
const FORMAT: u8 = 1;
/// As OWASP recommends since 2023.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).expect("not zero");
const SALT_BYTES: usize = 16;
/// Two AES-256 keys: one for the data and one for the tweak.
const KEY_BYTES: usize = 64;
const PASSPHRASE_BYTES: RangeInclusive<usize> = 16..=1024;

/// Why a key could not be created or unwrapped. It never contains part of a key or passphrase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum KeyError {
    /// The passphrase is too short or too long.
    #[error(
        "a passphrase must have {} to {} bytes; generate one with `openssl rand -base64 32`",
        PASSPHRASE_BYTES.start(),
        PASSPHRASE_BYTES.end()
    )]
    Length,
    /// The key was wrapped with another passphrase.
    #[error("the passphrase is wrong")]
    WrongPassphrase,
    /// The bytes are not a wrapped key in a known format.
    #[error("the wrapped key has an unknown format; upgrade this node")]
    Format,
    #[error("cannot get random numbers from the kernel")]
    Random,
}

/// A passphrase from a user or a Kubernetes Secret. It is zeroed when dropped.
pub struct Passphrase(Zeroizing<Vec<u8>>);

impl Passphrase {
    /// Trailing line breaks are ignored, so that a file and a literal with the same text are equal.
    ///
    /// # Errors
    /// [`KeyError::Length`] unless 16 to 1024 bytes are left.
    pub fn new(bytes: Vec<u8>) -> Result<Self, KeyError> {
        let mut bytes = Zeroizing::new(bytes);
        while bytes.pop_if(|last| matches!(last, b'\n' | b'\r')).is_some() {}
        PASSPHRASE_BYTES.contains(&bytes.len()).then_some(Self(bytes)).ok_or(KeyError::Length)
    }

    /// Each wrapping has a new salt, so the key encrypts one message only, and the nonce can be constant.
    fn derive(&self, salt: &[u8; SALT_BYTES]) -> (LessSafeKey, Nonce) {
        let mut key = Zeroizing::new([0; 32]);
        pbkdf2::derive(PBKDF2_HMAC_SHA256, ITERATIONS, salt, &self.0, &mut *key);
        let key = UnboundKey::new(&AES_256_GCM, &*key).expect("AES-256 has keys of 32 bytes");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; NONCE_LEN]))
    }
}

/// The key that encrypts a volume's sectors. Clones share the bytes, which are zeroed when the last
/// clone is dropped.
#[derive(Clone)]
pub struct DataKey(Arc<Zeroizing<Vec<u8>>>);

impl DataKey {
    /// Generates a random key.
    ///
    /// # Errors
    /// [`KeyError::Random`].
    pub fn generate() -> Result<Self, KeyError> {
        Self::read(fill_at_random)
    }

    /// Creates a key whose 64 bytes `fill` writes in place, so that no other copy is left in
    /// memory.
    ///
    /// # Errors
    /// Those of `fill`.
    pub fn read<E>(fill: impl FnOnce(&mut [u8]) -> Result<(), E>) -> Result<Self, E> {
        let mut bytes = Zeroizing::new(vec![0; KEY_BYTES]);
        fill(&mut bytes)?;
        Ok(Self(Arc::new(bytes)))
    }

    /// The key's 64 bytes. They must never reach a disk, a log or the network.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Encrypts the key into 97 bytes that are safe to store. Deliberately slow: several tenths of
    /// a second.
    ///
    /// # Errors
    /// [`KeyError::Random`].
    pub fn wrap(&self, passphrase: &Passphrase) -> Result<Vec<u8>, KeyError> {
        let mut salt = [0; SALT_BYTES];
        fill_at_random(&mut salt)?;
        let (key, nonce) = passphrase.derive(&salt);
        let mut encrypted = self.expose().to_vec();
        let tag = key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut encrypted);
        let tag = tag.expect("64 bytes are not too many for GCM");
        Ok([&[FORMAT][..], &salt, &encrypted, tag.as_ref()].concat())
    }

    /// The reverse of [`Self::wrap`], and as slow.
    ///
    /// # Errors
    /// [`KeyError::WrongPassphrase`], [`KeyError::Format`].
    pub fn from_wrapped(wrapped: &[u8], passphrase: &Passphrase) -> Result<Self, KeyError> {
        let (salt, encrypted) = wrapped
            .strip_prefix(&[FORMAT])
            .and_then(<[u8]>::split_first_chunk)
            .filter(|(_, encrypted)| encrypted.len() == KEY_BYTES + AES_256_GCM.tag_len())
            .ok_or(KeyError::Format)?;
        let (key, nonce) = passphrase.derive(salt);
        let mut bytes = Zeroizing::new(encrypted.to_vec());
        key.open_in_place(nonce, Aad::empty(), &mut bytes)
            .map_err(|_| KeyError::WrongPassphrase)?;
        bytes.truncate(KEY_BYTES);
        Ok(Self(Arc::new(bytes)))
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DataKey").finish_non_exhaustive()
    }
}

fn fill_at_random(bytes: &mut [u8]) -> Result<(), KeyError> {
    SystemRandom::new().fill(bytes).map_err(|_| KeyError::Random)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn passphrase(text: &str) -> Passphrase {
        Passphrase::new(text.into()).unwrap()
    }

    /// The test vector was created with OpenSSL. If this test fails, existing volumes can no longer
    /// be opened.
    #[test]
    fn unwraps_key_of_format_1() {
        let hex = "01000102030405060708090a0b0c0d0e0f10b576c500fd44b0b0df1b89accfa394\
                   925a49e25db32946f0df5b35aee09f5b213152cb8078e8b487f9247d538247ef7e\
                   86694a493f27a1446bb563e887d9d07285bbc44a4d2f90356212d77e4f2c5c";
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let wrapped: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        let key =
            DataKey::from_wrapped(&wrapped, &passphrase("a passphrase for tests\r\n")).unwrap();
        assert_eq!(key.expose(), Vec::from_iter(0..64));
        assert_eq!(format!("{key:?}"), "DataKey(..)");
    }

    #[test]
    fn only_its_passphrase_unwraps_a_key() {
        let key = DataKey::generate().unwrap();
        let right = passphrase("the right passphrase");
        assert_ne!(key.expose(), DataKey::generate().unwrap().expose());
        let wrapped = key.wrap(&right).unwrap();
        assert_ne!(wrapped, key.wrap(&right).unwrap(), "a salt is used once");
        assert_eq!(DataKey::from_wrapped(&wrapped, &right).unwrap().expose(), key.expose());
        let wrong = DataKey::from_wrapped(&wrapped, &passphrase("the wrong passphrase"));
        assert_eq!(wrong.err(), Some(KeyError::WrongPassphrase));
        let newer = [&[FORMAT + 1], &wrapped[1..]].concat();
        for other in (0..wrapped.len()).map(|len| &wrapped[..len]).chain([&newer[..]]) {
            assert_eq!(DataKey::from_wrapped(other, &right).err(), Some(KeyError::Format));
        }
    }

    #[test]
    fn passphrase_length_is_bounded() {
        let accepted = [0, 15, 16, 1024, 1025].map(|len| Passphrase::new(vec![b'x'; len]).is_ok());
        assert_eq!(accepted, [false, false, true, true, false]);
    }
}
