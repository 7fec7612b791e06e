//! Before the process ends in good order: by the end of `main`, or by `exit`.

#[cfg(unix)]
#[allow(unsafe_code)] // the one call that the standard library doesn't offer
pub(crate) fn first(call: extern "C" fn()) {
    // SAFETY: the function is a plain one, and the library stays loaded until the end. A failure (out of memory) leaves it out.
    unsafe { libc::atexit(call) };
}

#[cfg(not(unix))]
pub(crate) fn first(_: extern "C" fn()) {}
