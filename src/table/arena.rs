//! Makes glibc consolidate the freed blocks of expired and evicted responses in small batches.
//!
//! glibc defers consolidation until a large block is allocated or freed in the same arena. After a
//! million responses have expired, that stalls the unlucky thread for half a second. The thread
//! that drops responses may use a different arena, so it needs an allocation in theirs.

use std::hint::black_box;

/// A small allocation in the arena of the thread that created it. It is empty without glibc.
#[derive(Default)]
pub(super) struct ArenaAnchor(Box<[u8]>);

impl ArenaAnchor {
    pub fn here() -> Self {
        let is_needed = cfg!(all(target_os = "linux", target_env = "gnu"));
        if is_needed { Self(Box::new([0])) } else { Self::default() }
    }

    pub fn is_none(&self) -> bool {
        self.0.is_empty()
    }

    /// Triggers consolidation. A reallocated block stays in its arena on any thread, so growing and
    /// then shrinking it frees a large block there.
    pub fn merge(&mut self) {
        const LARGE: usize = 65 << 10;
        if !self.is_none() {
            let mut block = std::mem::take(&mut self.0).into_vec();
            block.reserve_exact(LARGE);
            // Without `black_box`, the compiler would remove the unused allocation.
            self.0 = black_box(block).into_boxed_slice();
        }
    }
}
