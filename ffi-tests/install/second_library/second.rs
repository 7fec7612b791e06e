//! A static library with its own copy of Rust's standard library.

/// Returns whether a panic can be caught, which requires intact unwind tables.
#[unsafe(no_mangle)]
pub extern "C" fn second_catches_panic() -> bool {
    std::panic::catch_unwind(|| std::panic::resume_unwind(Box::new(()))).is_err()
}
