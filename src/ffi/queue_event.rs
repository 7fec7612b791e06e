//! The struct in which queues and `onceflight_begin_event` return an outcome.

use super::request::Versioned;
use super::response::onceflight_response;
use super::table::onceflight_lead;

/// An outcome from a queue. Initialize it with ONCEFLIGHT_EVENT_INIT.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct onceflight_event {
    /// The size of this struct, which the initializer sets.
    pub struct_size: usize,
    /// The tag that was passed to the call.
    pub tag: u64,
    /// The result code that the blocking form of the call would have returned.
    pub outcome: i32,
    /// The lead if the outcome is ONCEFLIGHT_LEAD, and otherwise 0.
    pub lead: onceflight_lead,
    /// The response if the outcome is ONCEFLIGHT_SHARED or ONCEFLIGHT_REPLAYED, and otherwise NULL.
    /// Free it.
    pub response: *mut onceflight_response,
}

// SAFETY: the struct is `repr(C)`, begins with its size, and has only integers and pointers.
unsafe impl Versioned for onceflight_event {}
