//! AES-256-XTS (IEEE 1619) over 512-byte sectors, with the sector number as the tweak. This is
//! dm-crypt's `aes-xts-plain64`.
//!
//! A sector is a whole number of AES blocks, so there is no ciphertext stealing and the mode
//! reduces to a mask before and after AES. Eight sectors are passed to AES at once, which keeps the
//! CPU's pipeline full.

use crate::key::DataKey;
use aes::cipher::{BlockCipherDecrypt as _, BlockCipherEncrypt as _, KeyInit as _};
use aes::{Aes256, Block};
use types::{Buf, BufMut, is_zeros};

/// Bytes per tweak. This is part of the volume format, and a request must cover whole sectors.
const SECTOR: usize = 512;
const _: () = assert!(types::SECTOR.is_multiple_of(SECTOR as u64));
/// AES blocks per sector.
const BLOCKS: usize = SECTOR / size_of::<Block>();
/// Sectors that go to AES at once.
const BATCH: usize = 8;

/// Encrypts and decrypts the sectors of one volume. Offsets and lengths are bytes, multiples of 512.
pub struct SectorCipher {
    data: Aes256,
    tweak: Aes256,
}

impl SectorCipher {
    /// Uses the CPU's AES instructions, or a constant-time software implementation without them.
    #[must_use]
    pub fn new(key: &DataKey) -> Self {
        let (data, tweak) = key.expose().split_at(32);
        let aes = |half| Aes256::new_from_slice(half).expect("a data key is two keys of AES-256");
        Self { data: aes(data), tweak: aes(tweak) }
    }

    /// Returns the ciphertext of `plaintext` at `offset`.
    ///
    /// # Panics
    /// If these are not whole sectors.
    #[must_use]
    pub fn encrypt(&self, offset: u64, plaintext: &[u8]) -> Buf {
        self.transform(offset, plaintext, |blocks| self.data.encrypt_blocks(blocks)).freeze()
    }

    /// Returns the plaintext of `stored` at `offset`. An all-zero sector was never written or was
    /// discarded, and reads as zeros (R24). Encryption produces such a sector with a probability of
    /// 2^-4096.
    ///
    /// # Panics
    /// If these are not whole sectors.
    #[must_use]
    pub fn decrypt(&self, offset: u64, stored: &[u8]) -> Buf {
        let mut plaintext =
            self.transform(offset, stored, |blocks| self.data.decrypt_blocks(blocks));
        let sectors = stored.chunks(SECTOR).zip(plaintext.as_mut_slice().chunks_mut(SECTOR));
        for (stored, decrypted) in sectors {
            if is_zeros(stored) {
                decrypted.fill(0);
            }
        }
        plaintext.freeze()
    }

    fn transform(&self, offset: u64, input: &[u8], aes: impl Fn(&mut [Block])) -> BufMut {
        assert!(
            offset.is_multiple_of(SECTOR as u64) && input.len().is_multiple_of(SECTOR),
            "not whole sectors"
        );
        let mut output = BufMut::copy_of(input);
        let (blocks, _) = Block::slice_as_chunks_mut(output.as_mut_slice());
        let firsts = (offset / SECTOR as u64..).step_by(BATCH);
        for (batch, first) in blocks.chunks_mut(BATCH * BLOCKS).zip(firsts) {
            let masks = self.masks(first);
            xor(batch, masks.as_flattened());
            aes(batch);
            xor(batch, masks.as_flattened());
        }
        output
    }

    /// The mask of each block in the sectors from `first` on: the encrypted sector number, doubled
    /// once for each preceding block of the sector.
    fn masks(&self, first: u64) -> [[u128; BLOCKS]; BATCH] {
        let number = |at: usize| Block::from((u128::from(first) + at as u128).to_le_bytes());
        let mut tweaks: [Block; BATCH] = core::array::from_fn(number);
        self.tweak.encrypt_blocks(&mut tweaks);
        let mut masks = [[0; BLOCKS]; BATCH];
        for (sector, tweak) in masks.iter_mut().zip(tweaks) {
            let mut next = u128::from_le_bytes(tweak.0);
            for mask in sector {
                *mask = next;
                next = double(next);
            }
        }
        masks
    }
}

/// Multiplies by x in GF(2^128), modulo x^128 + x^7 + x^2 + x + 1, without branching on the secret
/// bit.
const fn double(value: u128) -> u128 {
    (value << 1) ^ ((value >> 127).wrapping_neg() & 0x87)
}

fn xor(blocks: &mut [Block], masks: &[u128]) {
    for (block, mask) in blocks.iter_mut().zip(masks) {
        block.0 = (u128::from_le_bytes(block.0) ^ mask).to_le_bytes();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::io::Read as _;
    use xts_mode::{Xts128, get_tweak_default};

    /// A cipher with the key of test vector 10 of IEEE 1619.
    fn cipher() -> SectorCipher {
        let key = [
            0x27182818284590452353602874713526,
            0x62497757247093699959574966967627,
            0x31415926535897932384626433832795,
            0x02884197169399375105820974944592,
        ]
        .map(u128::to_be_bytes);
        SectorCipher::new(&DataKey::read(|bytes| key.as_flattened().read_exact(bytes)).unwrap())
    }

    #[test]
    fn matches_ieee_1619_test_vector() {
        let plaintext: Vec<u8> = (0..=255).chain(0..=255).collect();
        let stored = cipher().encrypt(0xff * 512, &plaintext);
        assert_eq!(stored.as_slice()[..16], 0x1c3b3a102f770386e4836c99e370cf9b_u128.to_be_bytes());
        assert_eq!(stored.as_slice()[496..], 0xc4f36ffda9fcea70b9c6e693e148c151_u128.to_be_bytes());
    }

    #[test]
    fn matches_independent_xts_implementation() {
        let ours = cipher();
        let SectorCipher { data, tweak } = cipher();
        let theirs = Xts128::new(data, tweak);
        for first in [0, 1, 7, 8, u64::from(u32::MAX) - 3, u64::MAX / 512 - 40] {
            for sectors in 0..=33 {
                let plaintext: Vec<u8> = (0..sectors * SECTOR).map(|at| (at % 251) as u8).collect();
                let mut stored = plaintext.clone();
                theirs.encrypt_area(&mut stored, SECTOR, first.into(), get_tweak_default);
                assert_eq!(ours.encrypt(first * 512, &plaintext).as_slice(), stored);
                assert_eq!(ours.decrypt(first * 512, &stored).as_slice(), plaintext);
            }
        }
    }

    #[test]
    fn hole_reads_as_zeros_and_written_zeros_are_encrypted() {
        let mut plaintext = [[7; SECTOR], [7; SECTOR], [0; SECTOR]].concat();
        let mut stored = cipher().encrypt(512, &plaintext).as_slice().to_vec();
        assert!(!stored.chunks(SECTOR).any(is_zeros));
        stored[SECTOR..2 * SECTOR].fill(0);
        plaintext[SECTOR..2 * SECTOR].fill(0);
        assert_eq!(cipher().decrypt(512, &stored).as_slice(), plaintext);
    }
}
