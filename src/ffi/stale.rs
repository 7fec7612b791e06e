//! Results that outlast their ttl: callers get the old one while one of them makes a new one.

use super::code::{ONCEFLIGHT_OK, entry};
use super::options::{onceflight_options, set};
use super::out::Out;
use super::response::{into_handle, onceflight_response};
use super::table::{onceflight_lead, onceflight_table, table_ref};

/// How long after its ttl a response is stale. The first caller that finds it so leads, and renews it. All
/// others get it at once, as ONCEFLIGHT_REPLAYED. If that lead ends without a response to keep, the old one
/// stays. A response with a ttl of 0 is never kept. Default: 0. A table with at_most_once refuses it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_stale_for_ms(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "stale_for_ms", value) }
}

/// How long before the end of its ttl a response is stale: see onceflight_options_set_stale_for_ms. Default: 0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_renew_before_ms(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "renew_before_ms", value) }
}

/// Returns the stale response that a lead renews, to be freed; or NULL. So the leader, too, can answer at once,
/// and leave the lead to another thread. It never blocks.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_stale(
    table: *const onceflight_table,
    lead: onceflight_lead,
    response: *mut *mut onceflight_response,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers, for this call.
        let (out, table) =
            unsafe { (Out::reset(response, std::ptr::null_mut(), "response")?, table_ref(table)?) };
        table.check_fork()?;
        if let Some(stale) = table.backend().stale(lead) {
            out.put(into_handle(stale));
        }
        Ok(ONCEFLIGHT_OK)
    })
}
