//! The monotonic clock for leases, TTLs and deadlines.
//!
//! The clock cannot be set and never steps back, so an earlier reading can be subtracted from a
//! later one. On Linux and macOS it keeps running while the machine is suspended. Under the model
//! checker, it advances only when a model calls `advance`.

use std::time::Duration;

/// A point in time on this clock, in nanoseconds.
pub(crate) type Timestamp = u64;

/// A deadline that never passes.
pub(crate) const NEVER: Timestamp = Timestamp::MAX;

/// An infinite duration.
pub(crate) const FOREVER: Duration = Duration::MAX;

/// Converts a duration to the form that stores use, in which `None` is infinite.
pub(crate) fn finite(time: Duration) -> Option<Duration> {
    (time != FOREVER).then_some(time)
}

/// A duration in nanoseconds.
pub(crate) type Nanos = u64;

/// An infinite duration in nanoseconds.
pub(crate) const ENDLESS: Nanos = Nanos::MAX;

/// Converts a duration to nanoseconds, saturating at [`ENDLESS`].
pub(crate) fn span(duration: Duration) -> Nanos {
    u64::try_from(duration.as_nanos()).unwrap_or(ENDLESS)
}

/// Adds `span` to the current time. If `span` is infinite, the clock is not read.
#[inline]
pub(crate) fn after(span: Nanos) -> Timestamp {
    if span == ENDLESS { NEVER } else { now().saturating_add(span) }
}

/// Like `after`, but takes a `Duration`.
pub(crate) fn from_now(time: Duration) -> Timestamp {
    after(span(time))
}

/// Returns the time remaining until a deadline, or zero if it has passed.
pub(crate) fn left_until(deadline: Timestamp) -> Duration {
    Duration::from_nanos(deadline.saturating_sub(now()))
}

/// Like [`from_now`], but returns an `Instant`. The duration is capped at a century to avoid
/// overflow.
pub(crate) fn instant_after(time: Duration) -> std::time::Instant {
    const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);
    std::time::Instant::now() + time.min(CENTURY)
}

/// Returns whether `deadline` has passed, without reading the clock for [`NEVER`].
pub(crate) fn passed(deadline: Timestamp) -> bool {
    deadline != NEVER && now() >= deadline
}

/// Equivalent to `!passed(deadline)`, but faster for distant deadlines.
///
/// Reading the precise clock costs as much as the rest of a cache hit. This function first reads
/// the coarse clock, which usually lags by a few milliseconds, and uses the precise one only if
/// less than a second remains.
#[inline(always)]
pub(crate) fn is_in_future(deadline: Timestamp) -> bool {
    const CLOSE: u64 = 1_000_000_000;
    coarse_now() + CLOSE < deadline || now() < deadline
}

#[cfg(onceflight_shuttle)]
pub(crate) use model::now;
#[cfg(not(onceflight_shuttle))]
pub(crate) use real::now;

#[cfg(onceflight_shuttle)]
use model::now as coarse_now;
#[cfg(not(onceflight_shuttle))]
use real::coarse_now;

#[cfg(all(not(onceflight_shuttle), target_os = "linux"))]
mod real {
    use std::cell::Cell;

    use super::{Nanos, Timestamp, read};

    pub(crate) fn now() -> Timestamp {
        read(libc::CLOCK_BOOTTIME)
    }

    /// Returns the coarse time, which changes once per kernel timer *tick*. Linux has no coarse
    /// clock that includes the time spent suspended, so each thread measures the suspended time
    /// once per tick and adds it to the coarse monotonic clock. A measurement is never reused after
    /// a suspension: before the machine suspends, the kernel freezes all threads, and the coarse
    /// clock moves to a new tick during that step.
    #[inline]
    pub(super) fn coarse_now() -> Timestamp {
        std::thread_local! {
            /// The last tick that this thread saw, and the total suspended time at that tick.
            static LAST: Cell<(Timestamp, Nanos)> = const { Cell::new((0, 0)) };
        }
        let tick = read(libc::CLOCK_MONOTONIC_COARSE);
        let (last, mut slept) = LAST.get();
        if tick != last {
            // The monotonic clock is read first. If the thread is preempted between the two reads,
            // the result is too late, which at worst makes the caller use the precise clock.
            let awake = read(libc::CLOCK_MONOTONIC);
            slept = now().saturating_sub(awake);
            LAST.set((tick, slept));
        }
        tick + slept
    }
}

#[cfg(unix)]
#[allow(unsafe_code)] // The standard library has no coarse or boot-time clock.
#[inline]
fn read(clock: libc::clockid_t) -> Timestamp {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writes. The clocks exist on every system that Rust supports, so
    // the call cannot fail; if it did, the time would stay 0.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    // Neither field is negative, and the sum overflows only after 584 years.
    #[allow(clippy::cast_sign_loss, clippy::unnecessary_cast)]
    let nanos = (time.tv_sec as u64).wrapping_mul(1_000_000_000) + time.tv_nsec as u64;
    nanos
}

#[cfg(all(not(onceflight_shuttle), unix, not(target_os = "linux")))]
mod real {
    use super::{Timestamp, read};

    /// On macOS, this is the only precise clock that neither stops nor steps back. `Instant` uses
    /// `CLOCK_UPTIME_RAW`, which stops during sleep, and `CLOCK_MONOTONIC` is computed from the
    /// wall clock, so it can step back by microseconds.
    #[cfg(target_vendor = "apple")]
    const CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC_RAW;
    #[cfg(not(target_vendor = "apple"))]
    const CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC;

    pub(crate) fn now() -> Timestamp {
        read(CLOCK)
    }

    pub(super) fn coarse_now() -> Timestamp {
        now()
    }
}

#[cfg(all(not(onceflight_shuttle), not(unix)))]
mod real {
    use super::{Timestamp, span};
    use std::sync::LazyLock;
    use std::time::Instant;

    pub(crate) fn now() -> Timestamp {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        // Adding 1 keeps 0 earlier than every real time.
        span(START.elapsed()) + 1
    }

    pub(super) fn coarse_now() -> Timestamp {
        now()
    }
}

/// Returns the nanoseconds since boot, on a monotonic clock shared by all processes. The clock
/// includes the time spent suspended on Linux and macOS, but might not include it on other Unix
/// systems. Windows uses the wall clock.
///
/// SQLite files store these readings, so each system has to keep its clock. Unlike [`now`], the
/// clock can step back on macOS and Windows.
#[cfg(feature = "sqlite")]
pub(crate) fn uptime() -> u64 {
    #[cfg(target_os = "linux")]
    return read(libc::CLOCK_BOOTTIME);
    #[cfg(all(unix, not(target_os = "linux")))]
    return read(libc::CLOCK_MONOTONIC);
    #[cfg(not(unix))]
    return span(std::time::UNIX_EPOCH.elapsed().unwrap_or_default());
}

/// Identifies the boot from which [`uptime`] counts. Returns zeros if the system cannot distinguish
/// boots.
#[cfg(feature = "sqlite")]
pub(crate) fn boot_id() -> std::io::Result<[u8; 16]> {
    if cfg!(target_os = "linux") {
        let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        return parse_uuid(&text).ok_or_else(|| std::io::Error::other("no UUID"));
    }
    // A sandbox may deny the query, and the store works without an ID until the next reboot.
    #[cfg(target_vendor = "apple")]
    if let Some(id) = boot_session_uuid() {
        return Ok(id);
    }
    Ok([0; 16])
}

/// Returns the UUID that Apple's kernel generates at each boot. Sleep and hibernation preserve it.
#[cfg(all(feature = "sqlite", target_vendor = "apple"))]
#[allow(unsafe_code)] // The standard library has no sysctl.
fn boot_session_uuid() -> Option<[u8; 16]> {
    let name = c"kern.bootsessionuuid";
    let mut text = [0_u8; 64];
    let mut length = text.len();
    // SAFETY: The name is NUL-terminated, and `text` is valid for writes of `length` bytes.
    let status = unsafe {
        let buffer = text.as_mut_ptr().cast();
        libc::sysctlbyname(name.as_ptr(), buffer, &raw mut length, std::ptr::null_mut(), 0)
    };
    if status != 0 {
        return None;
    }
    parse_uuid(std::ffi::CStr::from_bytes_until_nul(&text).ok()?.to_str().ok()?)
}

#[cfg(feature = "sqlite")]
fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    let digits: String = text.trim().split('-').collect();
    let id = if digits.len() == 32 { u128::from_str_radix(&digits, 16).ok() } else { None };
    id.map(u128::to_be_bytes)
}

/// The virtual clock of a model, and its timed waiters.
///
/// This is plain `std` state, which the checker does not explore. All threads of a model run on one
/// OS thread, so a thread-local clock lets models be checked in parallel.
#[cfg(onceflight_shuttle)]
pub(crate) mod model {
    use super::{Timestamp, span};
    use std::cell::RefCell;
    use std::sync::Arc;
    use std::time::Duration;

    std::thread_local! {
        static CLOCK: RefCell<Clock> = RefCell::default();
    }

    #[derive(Default)]
    struct Clock {
        elapsed: Duration,
        sleepers: Vec<(u64, Timestamp, Arc<shuttle::sync::Condvar>)>,
        next: u64,
    }

    fn with<T>(act: impl FnOnce(&mut Clock) -> T) -> T {
        CLOCK.with_borrow_mut(act)
    }

    pub(crate) fn now() -> Timestamp {
        with(|clock| span(clock.elapsed)) + 1
    }

    /// A thread inside a timed wait.
    pub(crate) struct Sleeper(u64);

    impl Sleeper {
        pub(crate) fn new(deadline: Timestamp, condvar: Arc<shuttle::sync::Condvar>) -> Self {
            with(|clock| {
                clock.next += 1;
                clock.sleepers.push((clock.next, deadline, condvar));
                Self(clock.next)
            })
        }
    }

    impl Drop for Sleeper {
        fn drop(&mut self) {
            with(|clock| clock.sleepers.retain(|sleeper| sleeper.0 != self.0));
        }
    }

    /// Resets the clock for a new execution.
    pub fn reset() {
        drop(CLOCK.take());
    }

    /// Advances the clock, and wakes every timed wait whose deadline has passed.
    pub fn advance(by: Duration) {
        with(|clock| clock.elapsed += by);
        if !due().is_empty() {
            // The wake-ups run on a separate thread, so that they can interleave with other events
            // that happen at the same virtual time.
            shuttle::thread::spawn(wake);
        }
    }

    /// Repeatedly notifies the waiters whose deadline has passed, until all of them have returned
    /// from their wait. A waiter that has registered its deadline but is not yet asleep would miss
    /// a single notification.
    fn wake() {
        loop {
            let due = due();
            if due.is_empty() {
                return;
            }
            for condvar in due {
                condvar.notify_all();
            }
            shuttle::thread::yield_now();
        }
    }

    fn due() -> Vec<Arc<shuttle::sync::Condvar>> {
        let now = now();
        with(|clock| {
            let due = clock.sleepers.iter().filter(|sleeper| sleeper.1 <= now);
            due.map(|sleeper| Arc::clone(&sleeper.2)).collect()
        })
    }
}

#[cfg(all(test, feature = "sqlite"))]
mod tests {
    use super::{boot_id, parse_uuid};

    #[test]
    fn boot_ids_of_linux_and_macos_are_parsed() {
        let id = Some(0x0a1b_2c3d_4e5f_6071_8293_a4b5_c6d7_e8f9_u128.to_be_bytes());
        assert_eq!(parse_uuid("0a1b2c3d-4e5f-6071-8293-a4b5c6d7e8f9\n"), id);
        assert_eq!(parse_uuid("0A1B2C3D-4E5F-6071-8293-A4B5C6D7E8F9"), id);
        assert_eq!(parse_uuid(""), None);
    }

    #[test]
    fn linux_and_macos_have_a_boot_id() {
        let has_id = boot_id().unwrap() != [0; 16];
        assert_eq!(has_id, cfg!(any(target_os = "linux", target_vendor = "apple")));
    }
}
