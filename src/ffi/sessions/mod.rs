//! The sessions of a replicated state machine, which applies its log to this table.
//!
//! A mutex lets any number of threads use the table. The caller has to apply the entries in the order of the log. A snapshot
//! locks the table only while it is frozen, and is written with the table unlocked.

mod clients;
mod limits;
mod requests;
mod rows;

pub use clients::*;
pub use limits::*;
pub use requests::*;
pub use rows::*;

use self::limits::{DEFAULTS, set};
use super::code::{CallFailure, ONCEFLIGHT_E_TOO_LARGE, ONCEFLIGHT_OK, entry};
use super::key::bytes;
use super::out::Out;
use super::request::{OutFields, Versioned, read};
use super::response::{into_handle, onceflight_response};
use crate::error::ErrorKind;
use crate::platform::fork;
use crate::platform::sync::{Mutex, MutexGuard};
use crate::response::Response;
use crate::session::{ClusterClock, MAX_NAME, SessionTable};

/// The sessions of a replicated state machine: which requests were executed, and with which responses. They
/// are a part of the state machine. Each replica applies the same log to its own table, and so has the same
/// answers and the same snapshot. The table reads no clock, draws no random numbers and does no I/O. now_ms
/// comes from the log, where the leader has put it. If it goes back, the table's time stands still.
///
/// client and nonce are any bytes, 255 at most. You may call all functions from any thread, and
/// onceflight_sessions_free last. In the child of a fork, the inherited table returns ONCEFLIGHT_E_FORKED.
pub struct onceflight_sessions {
    table: Mutex<SessionTable>,
    clock: Mutex<ClusterClock>,
    generation: u64,
}

/// Makes a table without sessions. The parameters are those of onceflight_session_limits; timeout_ms may be
/// ONCEFLIGHT_DEFAULT. All replicas need the same. ONCEFLIGHT_E_INVALID: a limit is out of range, such as 0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_new(
    max_sessions: u32,
    window: u32,
    timeout_ms: u64,
    sessions: *mut *mut onceflight_sessions,
) -> i32 {
    let (max_sessions, window) = (max_sessions.into(), window.into());
    let limits = onceflight_session_limits { max_sessions, window, timeout_ms, ..DEFAULTS };
    // SAFETY: the same contract; the limits are a local.
    unsafe { onceflight_sessions_with_limits(&raw const limits, sessions) }
}

/// onceflight_sessions_new with more limits.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_with_limits(
    limits: *const onceflight_session_limits,
    sessions: *mut *mut onceflight_sessions,
) -> i32 {
    // SAFETY: the same contract, which is what each helper asks for.
    unsafe {
        make(sessions, || {
            let limits = read(limits, DEFAULTS, "limits")?;
            Ok(set(SessionTable::builder(), &limits)?.build()?)
        })
    }
}

/// Frees the table. A table that the child of a fork inherited is left alone.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_free(sessions: *mut onceflight_sessions) {
    entry(|| {
        // SAFETY: NULL, or the caller's table.
        let forked = unsafe { sessions.as_ref() }.is_none_or(onceflight_sessions::forked);
        // At the fork, another thread may have been changing the table.
        if !forked {
            // SAFETY: it came from `make`, and the caller gives it up.
            drop(unsafe { Box::from_raw(sessions) });
        }
        Ok(ONCEFLIGHT_OK)
    });
}

/// Starts the clock of a node that leads and has applied what was committed before: onceflight_sessions_clock goes on from
/// the last time in the log.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_start_clock(
    sessions: *const onceflight_sessions,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's table, for this call.
        let (now_ms, sessions) = unsafe { (lock(sessions)?.now_ms(), &*sessions) };
        *sessions.clock.lock() = ClusterClock::start(now_ms);
        Ok(ONCEFLIGHT_OK)
    })
}

/// Returns the time for the next entry that this leader proposes: the last time in the log, plus the time
/// since onceflight_sessions_start_clock. It reads no wall clock, so a leader whose clock is wrong expires no
/// session.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_clock(
    sessions: *const onceflight_sessions,
    now_ms: *mut u64,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers, for this call.
        let (out, log_ms, sessions) =
            unsafe { (Out::reset(now_ms, 0, "now_ms")?, lock(sessions)?.now_ms(), &*sessions) };
        out.put(sessions.clock.lock().now_ms().max(log_ms));
        Ok(ONCEFLIGHT_OK)
    })
}

/// The state of a table of sessions; start from ONCEFLIGHT_SESSION_STATS_INIT.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct onceflight_session_stats {
    /// sizeof(onceflight_session_stats).
    pub struct_size: usize,
    /// How many sessions there are.
    pub sessions: u64,
    /// The size of all their responses.
    pub response_bytes: u64,
    /// The log's time: the highest now_ms of all changes.
    pub now_ms: u64,
}

// SAFETY: repr(C), struct_size first, integers only.
unsafe impl Versioned for onceflight_session_stats {
    const FIRST: usize = size_of::<Self>();
}

/// Returns the state of the table.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_stats(
    sessions: *const onceflight_sessions,
    stats: *mut onceflight_session_stats,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers, for this call.
        let (out, table) = unsafe { (OutFields::reset(stats, "stats")?, lock(sessions)?) };
        out.put(&onceflight_session_stats {
            struct_size: 0,
            sessions: table.len() as u64,
            response_bytes: table.response_bytes(),
            now_ms: table.now_ms(),
        });
        Ok(ONCEFLIGHT_OK)
    })
}

/// Returns a snapshot of the table: the bytes of *bytes, to be freed. Store it together with a snapshot of
/// the state that the requests have changed. Other threads wait only a moment, and their later changes aren't
/// in it. Replicas that have applied the same log get the same bytes. ONCEFLIGHT_E_INVALID: a request is
/// being executed. ONCEFLIGHT_E_TOO_LARGE: the snapshot has 4 GiB or more.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_snapshot(
    sessions: *const onceflight_sessions,
    bytes: *mut *mut onceflight_response,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers, for this call.
        let (out, frozen) = unsafe {
            let out = Out::reset(bytes, std::ptr::null_mut(), "bytes")?;
            (out, change(sessions)?.freeze()?)
        };
        let snapshot = frozen.to_bytes();
        if u32::try_from(snapshot.len()).is_err() {
            let detail = format!(
                "the snapshot has {} bytes, and C can't get 4 GiB or more; lower max_bytes",
                snapshot.len()
            );
            return Err(CallFailure::new(ONCEFLIGHT_E_TOO_LARGE, detail));
        }
        Ok(out.put_response(Response::new(0, &snapshot), ONCEFLIGHT_OK))
    })
}

/// Makes a table from a snapshot, with its limits. ONCEFLIGHT_E_FORMAT: the bytes are no snapshot, are
/// corrupt, or are of a version that this library doesn't know.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sessions_restore(
    data: *const u8,
    len: usize,
    sessions: *mut *mut onceflight_sessions,
) -> i32 {
    // SAFETY: the caller's pointers, for this call.
    unsafe { make(sessions, || Ok(SessionTable::restore(bytes(data, len, "data")?)?)) }
}

/// # Safety
/// `sessions` is NULL or the caller's to write.
unsafe fn make(
    sessions: *mut *mut onceflight_sessions,
    table: impl FnOnce() -> Result<SessionTable, CallFailure>,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's promise.
        let out = unsafe { Out::reset(sessions, std::ptr::null_mut(), "sessions") }?;
        let generation = fork::enrol();
        let table = table()?;
        let clock = Mutex::new(ClusterClock::start(table.now_ms()));
        let made = onceflight_sessions { table: Mutex::new(table), clock, generation };
        out.put(Box::into_raw(Box::new(made)));
        Ok(ONCEFLIGHT_OK)
    })
}

impl onceflight_sessions {
    fn forked(&self) -> bool {
        fork::generation() != self.generation
    }
}

/// # Safety
/// `sessions` is NULL or a table that isn't freed while the result is used.
unsafe fn lock<'a>(
    sessions: *const onceflight_sessions,
) -> Result<MutexGuard<'a, SessionTable>, CallFailure> {
    // SAFETY: the caller's promise.
    let sessions = unsafe { sessions.as_ref() }.ok_or_else(|| CallFailure::null("sessions"))?;
    if sessions.forked() {
        return Err(CallFailure::from(ErrorKind::Forked));
    }
    Ok(sessions.table.lock())
}

/// Locks the table for a change or a copy of it.
///
/// # Safety
/// As for [`lock`].
unsafe fn change<'a>(
    sessions: *const onceflight_sessions,
) -> Result<MutexGuard<'a, SessionTable>, CallFailure> {
    // SAFETY: the caller's promise.
    let mut table = unsafe { lock(sessions)? };
    table.abandon_failed();
    Ok(table)
}

/// Returns the name of a client that may have a session. Longer names than any client has aren't read, since the length may be
/// wrong.
///
/// # Safety
/// As for [`bytes`].
unsafe fn known<'a>(client: *const u8, len: usize) -> Result<&'a [u8], CallFailure> {
    if len > MAX_NAME {
        return Err(CallFailure::from(ErrorKind::Expired));
    }
    // SAFETY: the caller's promise.
    unsafe { bytes(client, len, "client") }
}

impl Out<*mut onceflight_response> {
    fn put_response(self, response: Response, code: i32) -> i32 {
        self.put(into_handle(response));
        code
    }
}
