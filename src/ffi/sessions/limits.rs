//! The limits of a table of sessions.

use super::{lock_for_change, onceflight_sessions};
use crate::ffi::code::{CallFailure, ONCEFLIGHT_OK, entry};
use crate::ffi::options::ONCEFLIGHT_DEFAULT;
use crate::ffi::request::{Versioned, read};
use crate::session::Builder;

/// The limits of a session table. Initialize it with ONCEFLIGHT_SESSION_LIMITS_INIT. All replicas
/// need the same limits, and snapshots include them.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct onceflight_session_limits {
    /// The size of this struct, which the initializer sets.
    pub struct_size: usize,
    /// The maximum number of sessions. A full table evicts the least recently used one. Default:
    /// 65536.
    pub max_sessions: u64,
    /// The maximum number of unacknowledged requests per client, from 1 to 64. Default: 16.
    pub window: u64,
    /// The idle timeout of a session in log time, or ONCEFLIGHT_FOREVER. Default: one hour.
    pub timeout_ms: u64,
    /// The maximum length of a stored response, up to 2 GiB. Default: 1 MiB.
    pub max_response_len: u64,
    /// The maximum size of one session's responses. A response that does not fit is treated as too
    /// large. Default: 16 MiB.
    pub max_session_bytes: u64,
    /// The maximum size of all responses, at least `max_session_bytes`. When the responses exceed
    /// this size, the least recently used sessions are evicted. Default: 256 MiB.
    pub max_bytes: u64,
    /// If 1, a full table evicts no session, because the session's client may still retry a
    /// request. New clients receive ONCEFLIGHT_E_OVERLOADED, and a response that would exceed
    /// `max_bytes` is treated as too large.
    pub refuse_when_full: u64,
}

// SAFETY: the struct is `repr(C)`, begins with its size, and has only integers.
unsafe impl Versioned for onceflight_session_limits {}

pub(super) const DEFAULTS: onceflight_session_limits = onceflight_session_limits {
    struct_size: size_of::<onceflight_session_limits>(),
    max_sessions: ONCEFLIGHT_DEFAULT,
    window: ONCEFLIGHT_DEFAULT,
    timeout_ms: ONCEFLIGHT_DEFAULT,
    max_response_len: ONCEFLIGHT_DEFAULT,
    max_session_bytes: ONCEFLIGHT_DEFAULT,
    max_bytes: ONCEFLIGHT_DEFAULT,
    refuse_when_full: 0,
};

/// Changes each limit whose field in `limits` is not ONCEFLIGHT_DEFAULT. `refuse_when_full` can
/// only be turned on.
///
/// Call this function while applying a log entry, so that all replicas change at the same point. If
/// the table exceeds the new limits, the least recently used sessions are evicted.
///
/// @retval ONCEFLIGHT_E_INVALID A limit is out of range, or the table has `refuse_when_full` and
/// already exceeds a new limit. Nothing was changed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_set_limits(
    sessions: *mut onceflight_sessions,
    limits: *const onceflight_session_limits,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers are valid during this call.
        let (mut table, limits) = unsafe { (lock_for_change(sessions)?, read(limits, "limits")?) };
        let limits = override_limits(table.limits(), &limits)?;
        table.set_limits(limits)?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Switches to incarnations that stay unique even after a restore from a backup.
///
/// In a new cluster, call this function on every replica's empty table, before the first entry.
/// Otherwise incarnations may come from a plain counter.
///
/// If the log was started without that call, call this function only while applying a log entry,
/// so that all replicas switch at the same point.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_upgrade(sessions: *mut onceflight_sessions) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointer is valid during this call.
        unsafe { lock_for_change(sessions)? }.upgrade()?;
        Ok(ONCEFLIGHT_OK)
    })
}

/// Overrides the builder's limits with those that are not `ONCEFLIGHT_DEFAULT`.
pub(super) fn override_limits(
    mut builder: Builder,
    limits: &onceflight_session_limits,
) -> Result<Builder, CallFailure> {
    let set = |value: u64| (value != ONCEFLIGHT_DEFAULT).then_some(value);
    if let Some(max) = set(limits.max_sessions) {
        builder = builder.max_sessions(to_u32(max, "max_sessions")?);
    }
    if let Some(window) = set(limits.window) {
        builder = builder.window(to_u32(window, "window")?);
    }
    if let Some(timeout) = set(limits.timeout_ms) {
        builder = builder.timeout_ms(timeout);
    }
    if let Some(max) = set(limits.max_response_len) {
        builder = builder.max_response_len(saturating_usize(max));
    }
    if let Some(max) = set(limits.max_session_bytes) {
        builder = builder.max_session_bytes(saturating_usize(max));
    }
    if let Some(max) = set(limits.max_bytes) {
        builder = builder.max_bytes(saturating_usize(max));
    }
    match limits.refuse_when_full {
        0 => Ok(builder),
        1 => Ok(builder.refuse_when_full()),
        other => {
            Err(CallFailure::invalid(format!("refuse_when_full can't be {other}; pass 0 or 1")))
        }
    }
}

fn to_u32(value: u64, argument: &'static str) -> Result<u32, CallFailure> {
    u32::try_from(value).map_err(|_| {
        CallFailure::invalid(format!("{argument} can't be {value}; that is too large"))
    })
}

fn saturating_usize(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}
