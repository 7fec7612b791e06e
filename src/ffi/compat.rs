//! A function that exists only for compatibility.

/// Does nothing. The function remains so that older programs, which call it together with
/// ONCEFLIGHT_IN_TURN, still link.
#[unsafe(no_mangle)]
pub extern "C" fn onceflight_turn_done() {}
