//! Has glibc's allocator give the memory of a burst back to the system. By itself it keeps most of it.

use std::thread;
use std::time::Duration;

/// Blocks from this size on go back as soon as they are freed. By itself, glibc raises this bound to 32 MiB.
const LARGE: libc::c_int = 1 << 20;

/// So much free memory stays at the end of a heap, or each request would ask the system for it anew.
const SPARE: libc::c_int = 4 << 20;

/// So often the free pages between smaller blocks go back.
const PAUSE: Duration = Duration::from_secs(10);

/// To be called before there is a second thread.
pub fn give_memory_back() {
    // SAFETY: these change settings, which no other thread reads yet.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, LARGE);
        libc::mallopt(libc::M_TRIM_THRESHOLD, SPARE);
    }
    // The proxy works without this thread, too.
    let _ = thread::Builder::new().name("onceflight-trim".into()).spawn(|| {
        loop {
            thread::sleep(PAUSE);
            // SAFETY: it takes the allocator's locks, and touches only free memory.
            unsafe { libc::malloc_trim(0) };
        }
    });
}
