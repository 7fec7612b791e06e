//! An outcome as one struct: a queue fills it in, and so do the calls for languages in which each argument takes time.

use super::request::Versioned;
use super::response::onceflight_response;
use super::table::onceflight_lead;

/// An outcome that has arrived on a queue; start from ONCEFLIGHT_EVENT_INIT.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct onceflight_event {
    /// sizeof(onceflight_event).
    pub struct_size: usize,
    /// The tag that the call was given.
    pub tag: u64,
    /// What the call would have returned if it had waited.
    pub outcome: i32,
    /// The lead, if the outcome is ONCEFLIGHT_LEAD; else 0.
    pub lead: onceflight_lead,
    /// The response, to be freed, if the outcome is ONCEFLIGHT_SHARED or ONCEFLIGHT_REPLAYED; else NULL.
    pub response: *mut onceflight_response,
}

// SAFETY: repr(C), struct_size first, integers and a raw pointer.
unsafe impl Versioned for onceflight_event {
    const FIRST: usize = size_of::<Self>();
}
