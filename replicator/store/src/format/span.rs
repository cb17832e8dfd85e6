//! Contiguous bytes of a pool.

use std::ops::Range;

use types::BLOCK;

/// Contiguous bytes of a pool. Parts of a volume are not spans, but plain ranges or offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    /// Bytes from the start of the pool.
    pub(crate) offset: u64,
    pub(crate) len: u64,
}

impl Span {
    /// The block at this pool offset.
    pub(crate) const fn block(offset: u64) -> Self {
        Self { offset, len: BLOCK }
    }

    /// The pool offset after the last byte.
    pub(crate) const fn end(self) -> u64 {
        self.offset + self.len
    }

    pub(crate) const fn range(self) -> Range<u64> {
        self.offset..self.end()
    }

    /// Whether the two spans overlap or are adjacent.
    pub(crate) const fn touches(self, other: Self) -> bool {
        self.offset <= other.end() && other.offset <= self.end()
    }
}
