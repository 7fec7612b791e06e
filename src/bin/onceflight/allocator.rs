//! Makes glibc's allocator return memory to the system after a burst. By default, the allocator
//! keeps most of the freed memory.

use std::thread;
use std::time::Duration;

/// Blocks of at least this size are unmapped when freed. By default, glibc raises this threshold to
/// as much as 32 MiB.
const MMAP_THRESHOLD: libc::c_int = 1 << 20;

/// The amount of free memory that the allocator keeps at the top of a heap. This reserve avoids
/// system calls for each request.
const TRIM_THRESHOLD: libc::c_int = 4 << 20;

/// How often the allocator releases the free pages that lie between smaller blocks.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// Configures the allocator. This must be called before a second thread starts.
pub fn release_unused_memory() {
    // SAFETY: `mallopt` changes the allocator's settings, which no other thread reads yet.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD);
        libc::mallopt(libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD);
    }
    // The thread is optional, so a failure to spawn it is ignored.
    let _ = thread::Builder::new().name("onceflight-trim".into()).spawn(|| {
        loop {
            thread::sleep(TRIM_INTERVAL);
            // SAFETY: `malloc_trim` takes the allocator's locks, and touches only free memory.
            unsafe { libc::malloc_trim(0) };
        }
    });
}
