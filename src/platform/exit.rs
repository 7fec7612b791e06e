//! Handlers that run on a normal exit, when `main` returns or `exit` is called.

/// Registers a handler. Handlers run in the reverse order of their registration.
#[cfg(unix)]
#[allow(unsafe_code)] // The standard library has no exit handlers.
pub(crate) fn register(call: extern "C" fn()) {
    // SAFETY: The function takes no arguments, and the library stays loaded until exit. If memory
    // runs out, the handler is not registered.
    unsafe { libc::atexit(call) };
}

/// Does nothing. Windows terminates all other threads before it runs the exit handlers of a DLL, so
/// a handler could not wait for them.
#[cfg(not(unix))]
pub(crate) fn register(_: extern "C" fn()) {}
