//! restic's encryption, for the objects that `rustic_core` does not read or write for us.

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::Aead as _;
use rustic_core::repofile::MasterKey;

const NONCE_BYTES: usize = 16;

/// The master key of a repository.
#[derive(Clone)]
pub struct Cipher(Aes256CtrPoly1305Aes);

impl Cipher {
    pub fn new(key: &MasterKey) -> Self {
        let key = [&key.encrypt[..], &key.mac.k, &key.mac.r].concat();
        Self(Aes256CtrPoly1305Aes::new(key[..].into()))
    }

    /// Returns a random nonce, the ciphertext and its tag.
    pub fn encrypt(&self, plain: &[u8]) -> Vec<u8> {
        let random = ring::rand::generate(&ring::rand::SystemRandom::new());
        let nonce: [u8; NONCE_BYTES] = random.expect("the kernel provides random numbers").expose();
        let encrypted = self.0.encrypt(&nonce.into(), plain).expect("there is no associated data");
        [&nonce[..], &encrypted].concat()
    }

    /// `None` if `bytes` are damaged.
    pub fn decrypt(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let (nonce, encrypted) = bytes.split_at_checked(NONCE_BYTES)?;
        self.0.decrypt(nonce.into(), encrypted).ok()
    }
}
