//! Payload buffers: aligned for direct I/O, written once, then shared by every replica (R15).

mod pool;

pub use pool::{release_idle_buffers, set_buffer_budget};

use core::fmt;
use core::ops::Range;
use pool::Pages;
use std::sync::Arc;

/// A writable, exclusively owned, 4096-aligned buffer. Its content is unspecified until written.
pub struct BufMut {
    pages: Pages,
    len: usize,
}

impl BufMut {
    /// A buffer of `len` bytes, which may still contain earlier data of this process.
    #[must_use]
    pub fn with_len(len: usize) -> Self {
        Self { pages: Pages::with_len(len), len }
    }

    /// A buffer of `len` zero bytes.
    #[must_use]
    pub fn zeroed(len: usize) -> Self {
        let mut buf = Self::with_len(len);
        buf.as_mut_slice().fill(0);
        buf
    }

    /// A copy of `bytes`.
    #[must_use]
    pub fn copy_of(bytes: &[u8]) -> Self {
        let mut buf = Self::with_len(bytes.len());
        buf.as_mut_slice().copy_from_slice(bytes);
        buf
    }

    /// Length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.pages.bytes()[..self.len]
    }

    #[must_use]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.pages.bytes_mut()[..self.len]
    }

    /// Changes the length to `len` bytes, which must not exceed the original length. No byte changes.
    pub fn set_len(&mut self, len: usize) {
        self.len = len;
    }

    /// Converts this into a shared, immutable buffer.
    #[must_use]
    pub fn freeze(self) -> Buf {
        let range = 0..self.len;
        Buf { pages: Arc::new(self.pages), range }
    }
}

impl fmt::Debug for BufMut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BufMut({} bytes)", self.len)
    }
}

/// A shared, immutable byte range; cloning and slicing copy nothing. The start is 4096-aligned in
/// memory whenever the slice offset is a multiple of 4096.
#[derive(Clone)]
pub struct Buf {
    pages: Arc<Pages>,
    range: Range<usize>,
}

impl Buf {
    /// A copy of `bytes`.
    #[must_use]
    pub fn copy_of(bytes: &[u8]) -> Self {
        BufMut::copy_of(bytes).freeze()
    }

    /// `len` zero bytes.
    #[must_use]
    pub fn zeroed(len: usize) -> Self {
        BufMut::zeroed(len).freeze()
    }

    /// Length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.range.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.range.is_empty()
    }

    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.pages.bytes()[self.range.clone()]
    }

    /// The bytes of memory that this buffer keeps allocated.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.pages.bytes().len()
    }

    /// A view of `range` that shares this buffer's memory.
    ///
    /// # Panics
    /// If `range` is out of bounds.
    #[must_use]
    pub fn slice(&self, range: Range<usize>) -> Self {
        assert!(range.start <= range.end && range.end <= self.len(), "slice out of bounds");
        Self {
            pages: Arc::clone(&self.pages),
            range: self.range.start + range.start..self.range.start + range.end,
        }
    }
}

impl AsRef<[u8]> for Buf {
    fn as_ref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl PartialEq for Buf {
    fn eq(&self, other: &Self) -> bool {
        self.as_slice() == other.as_slice()
    }
}

impl Eq for Buf {}

impl fmt::Debug for Buf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buf({} bytes)", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_aligned_and_slices_share() {
        for len in [1, 80, 4096, 5000, 1 << 20] {
            let mut buf = BufMut::zeroed(len);
            assert_eq!(buf.as_slice().as_ptr() as usize % 4096, 0);
            buf.as_mut_slice()[len - 1] = 7;
            let buf = buf.freeze();
            assert_eq!(buf.len(), len);
            assert_eq!(buf.slice(len - 1..len).as_slice(), [7]);
        }
    }

    #[test]
    fn zeroed_clears_a_reused_buffer() {
        drop(BufMut::copy_of(&[9; 8192]));
        assert!(BufMut::zeroed(8192).as_slice().iter().all(|byte| *byte == 0));
    }
}
