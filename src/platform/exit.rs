//! The normal exit of the process, when `main` returns or `exit` is called.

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

/// Returns whether the exit has terminated all other threads. Windows does that before it runs the
/// destructors of DLLs, and a lock that one of those threads held stays locked.
#[cfg(windows)]
#[allow(unsafe_code, reason = "the standard library cannot tell whether the process is exiting")]
pub(crate) fn has_terminated_threads() -> bool {
    // Microsoft documents no import library for this function.
    #[cfg_attr(not(target_arch = "x86"), link(name = "ntdll", kind = "raw-dylib"))]
    #[cfg_attr(
        target_arch = "x86",
        link(name = "ntdll", kind = "raw-dylib", import_name_type = "undecorated")
    )]
    unsafe extern "system" {
        fn RtlDllShutdownInProgress() -> u8;
    }
    // SAFETY: The function takes no arguments, and only reads a flag of the loader.
    unsafe { RtlDllShutdownInProgress() != 0 }
}

/// Returns `false`, because other threads keep running until the process has ended.
#[cfg(not(windows))]
pub(crate) fn has_terminated_threads() -> bool {
    false
}
