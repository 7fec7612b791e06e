//! A function that exists only for compatibility.

/// Does nothing. It exists for programs that use ONCEFLIGHT_IN_TURN.
#[unsafe(no_mangle)]
pub extern "C" fn onceflight_turn_done() {}
