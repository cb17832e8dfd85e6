//! The CRC32C that every metadata block carries in its header.

use types::crc32c;

/// Stores the CRC32C of `block` at offset `at`. The CRC is computed with that field set to zero.
pub(crate) fn checksum_block(block: &mut [u8], at: usize) {
    block[at..at + 4].fill(0);
    let crc = crc32c(block);
    block[at..at + 4].copy_from_slice(&crc.to_le_bytes());
}

/// Whether the CRC32C at offset `at` matches `block`.
pub(super) fn block_is_intact(block: &[u8], at: usize) -> bool {
    let crc =
        types::crc32c_append(types::crc32c_append(crc32c(&block[..at]), &[0; 4]), &block[at + 4..]);
    block[at..at + 4] == crc.to_le_bytes()
}
