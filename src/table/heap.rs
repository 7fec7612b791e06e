//! What a large table needs of the kernel and the allocator.

use std::mem::MaybeUninit;

/// Asks the kernel for huge pages where whole ones fit into this memory. The kernel may refuse.
///
/// On pages of 4 KiB, the processor misses the address of a bucket before it misses the bucket.
#[cfg(all(target_os = "linux", not(miri)))]
#[allow(unsafe_code)] // the standard library doesn't offer it
pub(super) fn prefer_huge_pages<T>(memory: &mut [MaybeUninit<T>]) {
    const HUGE: usize = 2 << 20;
    let (start, len) = (memory.as_mut_ptr().cast::<u8>(), size_of_val(memory));
    let before = start.addr().wrapping_neg() % HUGE;
    let whole = len.saturating_sub(before) / HUGE * HUGE;
    if whole > 0 {
        // SAFETY: the range is within `memory`, which is borrowed. This advice changes neither its content nor who may access it.
        unsafe { libc::madvise(start.wrapping_add(before).cast(), whole, libc::MADV_HUGEPAGE) };
    }
}

#[cfg(not(all(target_os = "linux", not(miri))))]
pub(super) fn prefer_huge_pages<T>(_: &mut [MaybeUninit<T>]) {}

/// Drops a box, and has the allocator merge the small blocks that were freed before it.
///
/// glibc puts that off until a thread next asks the same arena for a large block. After a million expired entries, that thread waits
/// for half a second. A block that grows stays in its arena, so growing this one is such a request, whichever thread made it.
#[allow(unsafe_code)] // the standard library makes no `Vec` of a `Box<T>` in place
pub(super) fn drop_and_merge<T>(boxed: Box<T>) {
    const LARGE: usize = 2048;
    if cfg!(all(target_os = "linux", target_env = "gnu")) {
        // SAFETY: an array of one `T` has the layout of a `T`, and the new box is the only owner of the block.
        let array: Box<[T]> = unsafe { Box::from_raw(Box::into_raw(boxed).cast::<[T; 1]>()) };
        let mut block = array.into_vec();
        block.clear();
        block.reserve_exact(LARGE.div_ceil(size_of::<T>()));
        // The compiler would leave out an allocation that nobody uses.
        std::hint::black_box(block);
    }
}
