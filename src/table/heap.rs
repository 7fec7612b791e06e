//! Has glibc merge the blocks of expired responses while they are few.
//!
//! glibc puts that off until a thread next asks the same arena for a large block, or frees one there. After a million expired
//! responses, that thread waits for half a second. The thread that drops them has another arena, so it needs a foothold in theirs.

use std::hint::black_box;

/// A small block in the arena of the thread that made it, or none.
#[derive(Default)]
pub(super) struct Foothold(Box<[u8]>);

impl Foothold {
    pub fn here() -> Self {
        let is_needed = cfg!(all(target_os = "linux", target_env = "gnu"));
        if is_needed { Self(Box::new([0])) } else { Self::default() }
    }

    pub fn is_none(&self) -> bool {
        self.0.is_empty()
    }

    /// A block that grows stays in its arena, whichever thread asks. When it shrinks again, a large block is freed there.
    pub fn merge(&mut self) {
        const LARGE: usize = 65 << 10;
        if !self.is_none() {
            let mut block = std::mem::take(&mut self.0).into_vec();
            block.reserve_exact(LARGE);
            // The compiler would leave out an allocation that nobody uses.
            self.0 = black_box(block).into_boxed_slice();
        }
    }
}
