//! Counts allocations, and repeats work on deterministic keys.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::hash::{BuildHasherDefault, Hasher};
use std::hint::black_box;

/// The number of measured rounds. Under callgrind, a workload runs with this many and with twice as
/// many, so that the difference excludes start-up.
pub const ROUNDS: usize = 10_000;

/// The number of unmeasured rounds, enough to start threads and use every shard.
const WARM_UP: usize = 8_000;

/// Wraps the system allocator and counts this thread's allocations.
struct Counting;

thread_local! {
    static COUNT: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: Every call is forwarded to the system allocator unchanged. The cell is a constant without a
// destructor, so touching it allocates nothing and works even while a thread exits.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        COUNT.set(COUNT.get() + 1);
        // SAFETY: The caller upholds the system allocator's contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        COUNT.set(COUNT.get() + 1);
        // SAFETY: The caller upholds the system allocator's contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        COUNT.set(COUNT.get() + 1);
        // SAFETY: The caller upholds the system allocator's contract.
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: The caller upholds the system allocator's contract.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Returns the number of allocations in the given rounds. `work` receives the round number, which
/// indexes [`keys`].
pub fn counted(rounds: usize, mut work: impl FnMut(usize)) -> usize {
    assert!(rounds <= 2 * ROUNDS, "there are keys for {} rounds", 2 * ROUNDS);
    (0..WARM_UP).for_each(&mut work);
    allocations_in(|| (WARM_UP..WARM_UP + rounds).for_each(work))
}

/// Returns the number of allocations that this thread makes in `work`.
pub fn allocations_in(work: impl FnOnce()) -> usize {
    let before = COUNT.get();
    work();
    COUNT.get() - before
}

/// Returns one distinct key per round. Their number is fixed, so that creating them costs the same
/// in every run.
pub fn keys<const N: usize>() -> Vec<[u8; N]> {
    let mut state = 1_u64;
    let mut key = || {
        let mut key = [0; N];
        for eight in key.chunks_mut(8) {
            state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            eight.copy_from_slice(&folded(state).to_le_bytes()[..eight.len()]);
        }
        key
    };
    (0..WARM_UP + 2 * ROUNDS).map(|_| key()).collect()
}

/// The default hasher. Its random seed varies the counts by an instruction or two.
pub type DefaultHasher = onceflight::RandomState;

/// A minimal hasher, with one multiplication per eight bytes.
pub type FastHasher = BuildHasherDefault<Fold>;

#[derive(Default)]
pub struct Fold(u64);

impl Hasher for Fold {
    fn write(&mut self, bytes: &[u8]) {
        let (words, remainder) = bytes.as_chunks();
        for &word in words {
            self.write_u64(u64::from_le_bytes(word));
        }
        for &byte in remainder {
            self.write_u64(u64::from(byte));
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = folded(self.0 ^ word);
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Folds both halves of a product, so that every input bit affects every output bit.
#[allow(clippy::cast_possible_truncation)] // The product is split into halves.
fn folded(word: u64) -> u64 {
    let product = u128::from(word ^ 0x243f_6a88_85a3_08d3) * 0x9e37_79b9_7f4a_7c15;
    product as u64 ^ (product >> 64) as u64
}

/// A calibration workload with one allocation and at least 100 instructions, which exposes a meter
/// that counts nothing.
pub fn planted(rounds: usize) -> usize {
    counted(rounds, |round| {
        let block = black_box(Box::new(round));
        for _ in 0..100 {
            black_box(&block);
        }
    })
}
