//! The pool from which all payload buffers come.
//!
//! In the daemon each buffer is an anonymous mapping, not a heap block. An aligned allocation needs
//! more than its size, so glibc cannot reuse the hole that its predecessor left, and the heap would
//! grow without bound. Free buffers are cached per thread, which keeps locks off the I/O path.
//!
//! Taking a buffer never fails or waits. The budget is enforced where requests are admitted
//! (`docs/internals/decisions/flow-control.md`); here it limits how many free buffers are kept.

use bytemuck::{Pod, Zeroable};
use core::cell::RefCell;
use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use memmap2::MmapMut;
use std::collections::VecDeque;

const PAGE: usize = 4096;
/// The budget of a thread that has not set one, in bytes.
const DEFAULT_BUDGET: usize = 32 << 20;
/// A thread may cache this many bytes even if the buffers in use exhaust its budget.
const MIN_CACHE: usize = 4 << 20;
/// Buffers have a power of two of pages. Those above [`MIN_CACHE`] are not cached.
const CLASSES: usize = (MIN_CACHE / PAGE).ilog2() as usize + 1;

/// Off by default, because a simulated disk holds more buffers than a process may have mappings.
static USE_MAPPINGS: AtomicBool = AtomicBool::new(false);
/// The bytes of all mapped buffers, whether in use or cached.
static MAPPED: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static CACHE: RefCell<Cache> = RefCell::new(Cache::new(DEFAULT_BUDGET));
}

/// Makes the process map its buffers, and lets the calling thread keep free ones as long as all
/// buffers together take at most `bytes`.
pub fn set_buffer_budget(bytes: usize) {
    USE_MAPPINGS.store(true, Relaxed);
    CACHE.with_borrow_mut(|cache| cache.budget = bytes);
}

/// Frees the calling thread's cached buffers that were not used since the previous call.
pub fn release_idle_buffers() {
    CACHE.with_borrow_mut(Cache::release_idle);
}

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C, align(4096))]
struct Page([u8; PAGE]);

enum Memory {
    Mapped(MmapMut),
    Heap(Vec<Page>),
}

impl Memory {
    fn new(pages: usize) -> Self {
        if USE_MAPPINGS.load(Relaxed)
            && let Ok(mapping) = MmapMut::map_anon(pages * PAGE)
        {
            MAPPED.fetch_add(mapping.len(), Relaxed);
            return Self::Mapped(mapping);
        }
        Self::Heap(vec![Page::zeroed(); pages])
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::Mapped(mapping) => mapping,
            Self::Heap(pages) => bytemuck::cast_slice(pages),
        }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        if let Self::Mapped(mapping) = self {
            MAPPED.fetch_sub(mapping.len(), Relaxed);
        }
    }
}

struct Cache {
    budget: usize,
    bytes: usize,
    /// Counts the buffers that were returned, and so orders them by age.
    clock: u64,
    /// The value of `clock` at the last [`Self::release_idle`].
    released: u64,
    /// Indexed by log2 of the page count; oldest first. The newest buffer is reused first, because
    /// it may still be in the CPU cache.
    classes: [VecDeque<(u64, Memory)>; CLASSES],
}

impl Cache {
    fn new(budget: usize) -> Self {
        Self { budget, bytes: 0, clock: 0, released: 0, classes: Default::default() }
    }

    fn take(&mut self, pages: usize) -> Option<Memory> {
        let (_, memory) = self.classes.get_mut(pages.ilog2() as usize)?.pop_back()?;
        self.bytes -= pages * PAGE;
        Some(memory)
    }

    /// Caches `memory`. The process has `mapped` bytes of buffers, including this one.
    fn put(&mut self, memory: Memory, mapped: usize) {
        let len = memory.bytes().len();
        let Some(class) = self.classes.get_mut((len / PAGE).ilog2() as usize) else { return };
        class.push_back((self.clock, memory));
        self.clock += 1;
        self.bytes += len;
        let in_use = mapped.saturating_sub(self.bytes);
        let limit = self.budget.saturating_sub(in_use).max(MIN_CACHE);
        while self.bytes > limit && self.evict(self.clock) {}
    }

    fn release_idle(&mut self) {
        while self.evict(self.released) {}
        self.released = self.clock;
    }

    /// Frees the oldest buffer of any size. Returns false if none was returned before `before`.
    fn evict(&mut self, before: u64) -> bool {
        let fronts = self.classes.iter_mut().filter_map(|class| Some((class.front()?.0, class)));
        let oldest = fronts.filter(|(age, _)| *age < before).min_by_key(|(age, _)| *age);
        let Some((_, memory)) = oldest.and_then(|(_, class)| class.pop_front()) else {
            return false;
        };
        self.bytes -= memory.bytes().len();
        true
    }
}

/// Page-aligned memory that returns to the pool when it is dropped.
pub(super) struct Pages(Memory);

impl Pages {
    /// At least `len` bytes.
    pub(super) fn with_len(len: usize) -> Self {
        let pages = len.div_ceil(PAGE).next_power_of_two();
        let cached = CACHE.try_with(|cache| cache.borrow_mut().take(pages)).ok().flatten();
        Self(cached.unwrap_or_else(|| Memory::new(pages)))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        self.0.bytes()
    }

    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            Memory::Mapped(mapping) => mapping,
            Memory::Heap(pages) => bytemuck::cast_slice_mut(pages),
        }
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        let memory = core::mem::replace(&mut self.0, Memory::Heap(Vec::new()));
        // The access fails only while the thread is exiting. The memory is then simply freed.
        let _ = CACHE.try_with(|cache| cache.borrow_mut().put(memory, MAPPED.load(Relaxed)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_full_cache_evicts_the_size_that_is_no_longer_used() {
        let mut cache = Cache::new(8 * MIB);
        for _ in 0..10 {
            cache.put(Memory::new(256), 0);
        }
        assert_eq!(cache.bytes, 8 * MIB);
        for _ in 0..16 {
            cache.put(Memory::new(128), 0);
        }
        assert!(cache.take(256).is_none() && cache.take(128).is_some());
    }

    #[test]
    fn buffers_in_use_count_against_the_budget() {
        let mut cache = Cache::new(16 * MIB);
        for _ in 0..16 {
            cache.put(Memory::new(256), cache.bytes + 11 * MIB);
        }
        assert_eq!(cache.bytes, 6 * MIB);
    }

    #[test]
    fn only_idle_buffers_are_released() {
        let mut cache = Cache::new(8 * MIB);
        for _ in 0..4 {
            cache.put(Memory::new(256), 0);
        }
        cache.release_idle();
        if let Some(memory) = cache.take(256) {
            cache.put(memory, 0);
        }
        cache.release_idle();
        assert_eq!(cache.bytes, MIB);
    }

    #[test]
    fn with_a_budget_buffers_bypass_the_heap() {
        set_buffer_budget(8 * MIB);
        let pages = Pages::with_len(2 * MIN_CACHE);
        assert!(matches!(pages.0, Memory::Mapped(_)));
    }
}
