//! Responses that carry an object of this process. They exist only in in-memory tables.

use std::ffi::c_void;

use super::code::{CallFailure, ONCEFLIGHT_OK, entry};
use super::options::{ONCEFLIGHT_DEFAULT, duration};
use super::out::{DeferredOut, Out};
use super::settle::limited_bytes;
use super::table::{onceflight_lead, onceflight_table, table_ref};
use crate::error::{Error, ErrorKind};
use crate::platform::{clock, dylib};
use crate::response::{Object, Response};
use crate::table::internal::lead_id;

/// Completes a lead with an object instead of bytes. Other callers read it with
/// onceflight_response_object.
///
/// Unless `destroy` is NULL, `destroy(object)` is called exactly once, when the last reference to
/// the response is released. The call may happen on any thread. When the TTL expires, it may happen
/// on one of the library's threads. onceflight_table_close_wait waits for a destructor that is
/// running on such a thread. `exit` and the end of `main` also wait for it, for up to 8 seconds,
/// except on Windows.
/// The shared library (the *plugin*) that contains `destroy` stays loaded; see
/// onceflight_keep_loaded.
///
/// @warning The object may be destroyed before this function returns, for example if nothing is
/// cached or another thread evicts it. A leader that still uses the object, or a file descriptor in
/// it, must take its own reference before the call; see @ref objects.
///
/// After an error, the caller still owns the object. The exception is ONCEFLIGHT_E_PANIC: the
/// library may then have cached or destroyed the object, so the caller must not destroy it.
/// `*followers` is as in onceflight_complete_counted.
///
/// @retval ONCEFLIGHT_E_INVALID The table has a store.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_complete_object(
    table: *const onceflight_table,
    lead: onceflight_lead,
    object: *mut c_void,
    destroy: Option<unsafe extern "C" fn(object: *mut c_void)>,
    followers: *mut u64,
) -> i32 {
    let ttl_ms = ONCEFLIGHT_DEFAULT;
    // SAFETY: both functions have the same contract.
    unsafe { onceflight_complete_object_for(table, lead, object, destroy, ttl_ms, 0, followers) }
}

/// Like onceflight_complete_object, with a TTL and a weight for this object.
///
/// `ttl_ms` may be ONCEFLIGHT_DEFAULT. `weight` is the number of bytes that the object counts
/// towards `max_completed_bytes`. An object whose weight exceeds that limit is shared with the
/// followers, but not cached.
///
/// A TTL of 0 also removes the stale result that the lead is refreshing. To share a failure and keep
/// that result, call onceflight_abandon_with_object.
///
/// @warning The object may be destroyed before this function returns, whatever its TTL; see
/// @ref objects.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_complete_object_for(
    table: *const onceflight_table,
    lead: onceflight_lead,
    object: *mut c_void,
    destroy: Option<unsafe extern "C" fn(object: *mut c_void)>,
    ttl_ms: u64,
    weight: usize,
    followers: *mut u64,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (out, table) = unsafe { (Out::reset(followers, 0, "followers")?, table_ref(table)?) };
        let memory = table.memory_for_objects()?;
        let ttl = (ttl_ms != ONCEFLIGHT_DEFAULT).then(|| duration(ttl_ms));
        let object = pinned_object(object, destroy)?;
        // An object that is neither shared nor cached needs no response.
        if memory.table.complete_fast(lead_id(lead), ttl.map(clock::span)) {
            // SAFETY: a successful completion transfers the object, and no response was created.
            unsafe { object.destroy() };
            return Ok(ONCEFLIGHT_OK);
        }
        let response = Response::with_object(0, &[], object);
        out.put(memory.complete_object(lead, response, ttl, weight)? as u64);
        Ok(ONCEFLIGHT_OK)
    })
}

/// Like onceflight_abandon_with, but the response also carries an object, such as an exception.
///
/// `object`, `destroy` and `*followers` are as in onceflight_complete_object, except that the
/// plugin that contains `destroy` stays loaded only if there were followers.
///
/// @retval ONCEFLIGHT_E_INVALID The table has a store.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_abandon_with_object(
    table: *const onceflight_table,
    lead: onceflight_lead,
    status: i32,
    data: *const u8,
    len: usize,
    object: *mut c_void,
    destroy: Option<unsafe extern "C" fn(object: *mut c_void)>,
    followers: *mut u64,
) -> i32 {
    entry(|| {
        // SAFETY: the caller follows the header's rules for pointers.
        let (out, table) =
            unsafe { (DeferredOut::new(followers, "followers")?, table_ref(table)?) };
        if object.is_null() {
            return Err(CallFailure::null("object"));
        }
        // SAFETY: the caller's bytes are readable during this call.
        let data = unsafe { limited_bytes(table, data, len, "data") }?;
        let memory = table.memory_for_objects()?;
        let response = Response::with_object(status, data, Object { at: object, destroy });
        let reached = memory.abandon_with_object(lead, response)?;
        // Keeping the plugin loaded needs the dynamic loader's lock, which a follower may hold
        // while it waits in a library constructor. The lead must therefore be settled first. The
        // plugin cannot have been unloaded yet, because its call to this function has not returned.
        if let Some(destroy) = destroy.filter(|_| reached > 0) {
            dylib::keep(destroy as *const c_void);
        }
        out.put(reached as u64);
        Ok(ONCEFLIGHT_OK)
    })
}

/// Finds the plugin that contains this address, and keeps it loaded until the process exits, even
/// after `dlclose`.
///
/// onceflight_complete_object does this for the plugin that contains `destroy`. Call this function
/// if the object also needs the code of another plugin, such as its virtual functions.
///
/// @retval ONCEFLIGHT_E_UNSUPPORTED The loader cannot keep the plugin loaded.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_keep_loaded(code: *const c_void) -> i32 {
    entry(|| keep_loaded(code).map(|()| ONCEFLIGHT_OK))
}

fn keep_loaded(code: *const c_void) -> Result<(), CallFailure> {
    if dylib::keep(code) {
        return Ok(());
    }
    let detail = "this plugin can't be kept loaded, so its objects can't be shared: dlclose would unmap their destructors";
    Err(Error::new(ErrorKind::Unsupported, detail).into())
}

/// Wraps an object in a response, and prevents the module that contains its destructor from being
/// unloaded.
pub(super) fn response_with_object(
    object: *mut c_void,
    destroy: Option<unsafe extern "C" fn(*mut c_void)>,
) -> Result<Response, CallFailure> {
    Ok(Response::with_object(0, &[], pinned_object(object, destroy)?))
}

#[inline(always)]
fn pinned_object(
    object: *mut c_void,
    destroy: Option<unsafe extern "C" fn(*mut c_void)>,
) -> Result<Object, CallFailure> {
    if object.is_null() {
        return Err(CallFailure::null("object"));
    }
    if let Some(destroy) = destroy {
        keep_loaded(destroy as *const c_void)?;
    }
    Ok(Object { at: object, destroy })
}
