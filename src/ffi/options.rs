//! The options of a table.

use std::collections::BTreeMap;
use std::ffi::c_char;
use std::time::Duration;

use super::code::{CallFailure, ONCEFLIGHT_E_TOO_LARGE, ONCEFLIGHT_OK, entry};
use super::key::{bytes, text};
use crate::platform::clock::{FOREVER, span};
use crate::table::internal::TableConfig;
use crate::{OnCancel, OnLeaseExpired};

/// No limit in time.
pub const ONCEFLIGHT_FOREVER: u64 = u64::MAX;
/// Leaves a value to its default: for a request that of its table, for a table that of the library.
pub const ONCEFLIGHT_DEFAULT: u64 = u64::MAX - 1;

/// on_cancel: the first follower in line leads. This is the default.
pub const ONCEFLIGHT_PROMOTE: u64 = 0;
/// on_cancel: all followers get ONCEFLIGHT_E_CANCELLED.
pub const ONCEFLIGHT_FAIL_ALL: u64 = 1;

/// on_lease_expired: the first follower in line leads, or else the next caller. This is the default.
pub const ONCEFLIGHT_TAKE_OVER: u64 = 0;
/// on_lease_expired: nobody leads, and all callers get ONCEFLIGHT_E_UNKNOWN.
pub const ONCEFLIGHT_HOLD: u64 = 1;

/// The options of a table. One thread at a time may use them. Free them once the table is made.
#[derive(Clone, Default)]
pub struct onceflight_options(BTreeMap<String, u64>, Box<[u8]>);

/// The upper bound of every length limit. Responses store their length in 32 bits, and on a 32-bit
/// system the sum of two lengths must not overflow.
pub(super) const MAX_LEN: usize =
    if usize::BITS > 32 { (u32::MAX - 4096) as usize } else { usize::MAX >> 3 };

/// The longest scope that a store accepts. Builds without stores apply the same limit.
const MAX_SCOPE: usize = 1024;
#[cfg(feature = "store")]
const _: () = assert!(MAX_SCOPE == crate::store::RecordKey::MAX_SCOPE);

/// The limits that the C ABI checks itself, before it reads the bytes.
#[derive(Clone, Copy)]
pub(super) struct Lengths {
    pub key: usize,
    pub response: usize,
    /// HTTP responses have a default limit in memory too. A larger one is recorded as executed,
    /// whereas one that exceeded the cache's capacity would be executed again.
    pub http_response: usize,
}

/// Milliseconds from C.
pub(super) fn duration(ms: u64) -> Duration {
    if ms == ONCEFLIGHT_FOREVER { FOREVER } else { Duration::from_millis(ms) }
}

impl Lengths {
    pub fn of(config: &TableConfig, options: &onceflight_options) -> Self {
        let http_response = options.apply_to(TableConfig::over_store()).max_response_len;
        Self { key: config.max_key_len, response: config.max_response_len, http_response }
    }
}

impl onceflight_options {
    /// Changes what was set.
    pub(super) fn apply_to(&self, mut config: TableConfig) -> TableConfig {
        for (name, &value) in &self.0 {
            let _ = apply(&mut config, name, value); // it was accepted before
        }
        TableConfig { scope: self.1.clone(), ..config }
    }

    pub(super) fn opens_late(&self) -> bool {
        self.0.get("open_late") == Some(&1)
    }
}

/// Changes one option, whose name and value are as C has them.
fn apply(config: &mut TableConfig, name: &str, value: u64) -> Result<(), CallFailure> {
    let count = usize::try_from(value).unwrap_or(usize::MAX);
    let choose = |values: &str| match value {
        0 | 1 => Ok(value == 1),
        _ => Err(CallFailure::invalid(format!("{name} must be {values}"))),
    };
    let hold = |hold| if hold { OnLeaseExpired::Hold } else { OnLeaseExpired::TakeOver };
    match name {
        "completed_ttl_ms" => (config.ttl, config.is_ttl_set) = (duration(value), true),
        "stale_for_ms" => config.staleness.stale_for = span(duration(value)),
        "renew_before_ms" => config.staleness.renew_before = span(duration(value)),
        "lease_ms" => config.lease = some_time(value)?,
        "heartbeat" => config.heartbeat = choose("1 or 0")?,
        "max_lead_ms" => config.max_lead = some_time(value)?,
        "offer_ms" => config.offer = some_time(value)?,
        "log_wait_after_ms" => config.log_wait_after = some_time(value)?,
        "store_timeout_ms" => config.store_timeout = some_time(value)?,
        "open_timeout_ms" => config.open_timeout = Some(duration(value)),
        "open_late" => _ = choose("1 or 0")?, // see `opens_late`
        "max_in_flight" if value == 0 => {
            return Err(CallFailure::invalid(
                "with a limit of 0 every call would fail; pass ONCEFLIGHT_FOREVER for no limit",
            ));
        }
        "max_in_flight" => config.max_in_flight = count,
        "max_waiters" => config.max_waiters = count,
        "max_completed" => config.max_completed = count,
        "max_completed_bytes" => config.max_bytes = count,
        "max_key_len" => config.max_key_len = count.min(MAX_LEN),
        "max_response_len" => config.max_response_len = count.min(MAX_LEN),
        "on_cancel" => {
            let fails = choose("ONCEFLIGHT_PROMOTE or ONCEFLIGHT_FAIL_ALL")?;
            config.on_cancel = if fails { OnCancel::FailAll } else { OnCancel::Promote };
        }
        "on_lease_expired" => {
            config.on_lease_expired = hold(choose("ONCEFLIGHT_TAKE_OVER or ONCEFLIGHT_HOLD")?);
        }
        "at_most_once" => config.on_lease_expired = hold(choose("0 or 1")?),
        _ => {
            return Err(CallFailure::invalid(format!(
                "there is no option {name:?}; the header has onceflight_options_set_NAME for each"
            )));
        }
    }
    Ok(())
}

/// A duration of zero would be over before anybody could use it.
fn some_time(ms: u64) -> Result<Duration, CallFailure> {
    if ms == 0 {
        return Err(CallFailure::invalid(
            "a time of 0 ms would be over at once; pass ONCEFLIGHT_FOREVER for no limit",
        ));
    }
    Ok(duration(ms))
}

/// Returns new options, which have their defaults. Never NULL.
#[unsafe(no_mangle)]
pub extern "C" fn onceflight_options_new() -> *mut onceflight_options {
    Box::into_raw(Box::default())
}

/// Frees options. Tables that were made from them keep their settings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_free(options: *mut onceflight_options) {
    if !options.is_null() {
        // SAFETY: it came from `onceflight_options_new`, and the caller gives it up.
        drop(unsafe { Box::from_raw(options) });
    }
}

/// Keeps equal keys apart in a store, such as those of two tenants: in two scopes they are two keys. At most 1024 bytes, which are
/// copied. By default the scope is empty.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_scope(
    options: *mut onceflight_options,
    scope: *const u8,
    len: usize,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's bytes; and NULL, or options that no other thread uses.
        let (scope, options) = unsafe { (bytes(scope, len, "scope")?, options.as_mut()) };
        if len > MAX_SCOPE {
            let detail =
                format!("the scope has {len} bytes, and may have {MAX_SCOPE}; use a shorter one");
            return Err(CallFailure::new(ONCEFLIGHT_E_TOO_LARGE, detail));
        }
        options.ok_or_else(|| CallFailure::null("options"))?.1 = scope.into();
        Ok(ONCEFLIGHT_OK)
    })
}

/// Sets one option.
pub(super) unsafe fn set(options: *mut onceflight_options, name: &str, value: u64) -> i32 {
    entry(|| {
        // SAFETY: NULL, or options that the caller hasn't freed and that no other thread uses.
        let options = unsafe { options.as_mut() }.ok_or_else(|| CallFailure::null("options"))?;
        let is_default = value == ONCEFLIGHT_DEFAULT;
        // Every option can be 1.
        apply(&mut TableConfig::default(), name, if is_default { 1 } else { value })?;
        let name = if name == "at_most_once" { "on_lease_expired" } else { name };
        if is_default {
            options.0.remove(name);
        } else {
            options.0.insert(name.into(), value);
        }
        Ok(ONCEFLIGHT_OK)
    })
}

/// Sets the option of that name: "lease_ms" is what onceflight_options_set_lease_ms sets. For languages in
/// which each function has to be declared.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set(
    options: *mut onceflight_options,
    name: *const c_char,
    value: u64,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's text.
        let name = unsafe { text(name, "name") }?.to_string_lossy();
        // SAFETY: the caller's pointer, as `set` wants it.
        Ok(unsafe { set(options, &name, value) })
    })
}

/// How long a response is kept after its completion. Default: 0, so only callers that already wait get it;
/// over a store 24 hours, and with at_most_once for good.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_completed_ttl_ms(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "completed_ttl_ms", value) }
}

/// How long a leader may take before another caller may take over. Default: ONCEFLIGHT_FOREVER; over a store
/// 30000.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_lease_ms(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "lease_ms", value) }
}

/// After how long a wait is logged, with its leader: see onceflight_log_next. Default: 30000. ONCEFLIGHT_FOREVER:
/// never, and the table starts no thread for that.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_log_wait_after_ms(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "log_wait_after_ms", value) }
}

/// 1: leases are renewed while the process lives, or for max_lead_ms. Default: 0; over a store 1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_heartbeat(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "heartbeat", value) }
}

/// How long a heartbeat renews the lease of a lead that isn't settled. Default: ONCEFLIGHT_FOREVER.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_max_lead_ms(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "max_lead_ms", value) }
}

/// How long an ONCEFLIGHT_LEAD may stay unread on a queue before the next follower gets it. Default: 5000.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_offer_ms(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "offer_ms", value) }
}

/// How long a store may be silent, also when it is opened. A settle is retried for as long. Default:
/// 5000. No effect on a table in memory.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_store_timeout_ms(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "store_timeout_ms", value) }
}

/// How long onceflight_table_open waits for a store that is still starting. Default: as long as store_timeout_ms.
/// No effect on a table in memory.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_open_timeout_ms(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "open_timeout_ms", value) }
}

/// 1: onceflight_table_open succeeds though no server answers, and doesn't wait for one that is starting. Calls
/// return ONCEFLIGHT_E_STORE until it answers. A wrong URL, or a server that refuses, is still an error. Default: 0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_open_late(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "open_late", value) }
}

/// How many keys may be in flight at once. Default: 1048576.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_max_in_flight(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "max_in_flight", value) }
}

/// How many followers a key may have at once. Default: 16384.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_max_waiters(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "max_waiters", value) }
}

/// How many responses are kept. To make room, one that would expire soon goes. Default: 1048576. No
/// effect over a store.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_max_completed(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "max_completed", value) }
}

/// The size of all responses that are kept, with their keys. Default: 268435456. No effect over a store.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_max_completed_bytes(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "max_completed_bytes", value) }
}

/// The length of the longest key. Default: 65536.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_max_key_len(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "max_key_len", value) }
}

/// Limits the length of a response or a checkpoint.
///
/// Default: 16 MiB with a store, and for HTTP responses. Otherwise there is no limit other than
/// that of the format, which is just under 4 GiB.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_max_response_len(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "max_response_len", value) }
}

/// What the followers get when their leader cancels: ONCEFLIGHT_PROMOTE or ONCEFLIGHT_FAIL_ALL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_on_cancel(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "on_cancel", value) }
}

/// Who leads after a leader that abandoned, or whose lease has ended: ONCEFLIGHT_TAKE_OVER or ONCEFLIGHT_HOLD.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_on_lease_expired(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "on_lease_expired", value) }
}

/// 1: work that may have happened is never repeated, as money wants it. After a leader was lost, callers get
/// ONCEFLIGHT_E_UNKNOWN until somebody has decided: the leader completes after all, a request with
/// ONCEFLIGHT_RECOVER does, or the key is evicted (in memory: forgotten). Such a key has no ttl. Over a store,
/// responses are kept for good, unless completed_ttl_ms is set. This is another name for on_lease_expired with ONCEFLIGHT_HOLD.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_options_set_at_most_once(
    options: *mut onceflight_options,
    value: u64,
) -> i32 {
    // SAFETY: the caller's pointer, as `set` wants it.
    unsafe { set(options, "at_most_once", value) }
}
