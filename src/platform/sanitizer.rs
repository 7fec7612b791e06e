//! Annotations for C and C++ programs that run under `ThreadSanitizer`.
//!
//! The installed library is not instrumented, so the sanitizer cannot see its locks. The sanitizer
//! would report a false race between a leader that builds an object and a follower that reads it.
//! Each C function therefore releases one process-wide token on entry and acquires it on return, as
//! if the library had a single mutex. Without the sanitizer, an annotation only checks that a
//! static pointer is null.

use std::ffi::c_void;
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};

/// The addresses of `__tsan_acquire` and `__tsan_release`, or null.
static ACQUIRE: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
static RELEASE: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());

/// Enables the annotations if the process contains the sanitizer's runtime.
///
/// An instrumented build of the library leaves them off, because they would hide its own races.
#[allow(unsafe_code)] // The standard library has no dynamic loader.
pub(crate) fn detect() {
    #[cfg(all(target_os = "linux", not(onceflight_tsan), not(miri)))]
    {
        use std::sync::atomic::AtomicBool;

        // A `Once` could block forever in the child of a fork, and repeating this is harmless.
        static DETECTED: AtomicBool = AtomicBool::new(false);
        if DETECTED.load(Ordering::Acquire) {
            return;
        }
        for (slot, name) in [(&ACQUIRE, c"__tsan_acquire"), (&RELEASE, c"__tsan_release")] {
            // SAFETY: the name is a C string.
            slot.store(
                unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) },
                Ordering::Relaxed,
            );
        }
        // SAFETY: the call has no preconditions. It clears the error of a failed lookup, which the
        // program would otherwise see in its own call to `dlerror`.
        unsafe { libc::dlerror() };
        DETECTED.store(true, Ordering::Release);
    }
}

/// Orders this thread's later accesses after every earlier `release`.
#[inline(always)]
pub(crate) fn acquire() {
    annotate(&ACQUIRE);
}

/// Orders this thread's earlier accesses before every later `acquire`.
#[inline(always)]
pub(crate) fn release() {
    annotate(&RELEASE);
}

#[inline(always)]
#[allow(unsafe_code)] // The functions are found at run time.
fn annotate(slot: &AtomicPtr<c_void>) {
    #[cold]
    extern "C" fn call(function: *mut c_void) {
        // SAFETY: `detect` found one of the two annotations, which have this signature. They use
        // the address only as an identifier.
        unsafe {
            let function: unsafe extern "C" fn(*const c_void) = std::mem::transmute(function);
            function((&raw const ACQUIRE).cast());
        }
    }
    let function = slot.load(Ordering::Relaxed);
    if !function.is_null() {
        call(function);
    }
}
