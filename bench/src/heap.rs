//! A counting allocator that measures heap usage in the allocator's real block sizes.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

/// The size of malloc's per-block header.
const HEADER: i64 = 8;

static COUNTING: AtomicBool = AtomicBool::new(false);
static BYTES: AtomicI64 = AtomicI64::new(0);

/// Wraps the system allocator. While counting is off, it adds one atomic load per call.
pub struct Counting;

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        let block = unsafe { System.alloc(layout) };
        record(block, 1);
        block
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        let block = unsafe { System.alloc_zeroed(layout) };
        record(block, 1);
        block
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        record(block, -1);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record(block, -1);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        let moved = unsafe { System.realloc(block, layout, size) };
        record(if moved.is_null() { block } else { moved }, 1);
        moved
    }
}

#[inline]
fn record(block: *mut u8, sign: i64) {
    if COUNTING.load(Ordering::Relaxed) && !block.is_null() {
        // SAFETY: `block` is a live allocation from malloc.
        let size = unsafe { libc::malloc_usable_size(block.cast()) } as i64 + HEADER;
        BYTES.fetch_add(sign * size, Ordering::Relaxed);
    }
}

/// Resets the counter and starts counting.
pub fn count() {
    BYTES.store(0, Ordering::Relaxed);
    COUNTING.store(true, Ordering::Relaxed);
}

/// Returns the net bytes allocated since `count`.
pub fn counted() -> i64 {
    BYTES.load(Ordering::Relaxed)
}

pub fn stop() {
    COUNTING.store(false, Ordering::Relaxed);
}

/// Excludes an allocation made by the benchmark itself.
pub fn exclude(bytes: usize) {
    if COUNTING.load(Ordering::Relaxed) {
        BYTES.fetch_sub(bytes as i64, Ordering::Relaxed);
    }
}
