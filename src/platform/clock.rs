//! What time it is, and when a wait ends.
//!
//! One clock for leases, windows and deadlines. Nobody can set it, and on Linux it goes on while the machine sleeps. Under the
//! model checker it stands still until the model moves it.

use std::time::Duration;

/// A time on that clock, in nanoseconds. [`NEVER`] doesn't come.
pub(crate) type Moment = u64;

/// Later than every other moment.
pub(crate) const NEVER: Moment = Moment::MAX;

/// A duration that never ends.
pub(crate) const FOREVER: Duration = Duration::MAX;

/// A time as stores have it: `None` doesn't end.
pub(crate) fn ending(time: Duration) -> Option<Duration> {
    (time != FOREVER).then_some(time)
}

/// A duration in nanoseconds. [`ENDLESS`] doesn't end.
pub(crate) type Span = u64;

/// Longer than every other span.
pub(crate) const ENDLESS: Span = Span::MAX;

pub(crate) fn span(duration: Duration) -> Span {
    u64::try_from(duration.as_nanos()).unwrap_or(ENDLESS)
}

/// The moment `span` from now. The clock isn't read for an endless one.
#[inline]
pub(crate) fn after(span: Span) -> Moment {
    if span == ENDLESS { NEVER } else { now().saturating_add(span) }
}

/// The moment `time` from now.
pub(crate) fn from_now(time: Duration) -> Moment {
    after(span(time))
}

/// How long it is until `moment`. Zero once that has passed.
pub(crate) fn left_until(moment: Moment) -> Duration {
    Duration::from_nanos(moment.saturating_sub(now()))
}

/// As [`after`], for what speaks of `Instant`s; a time too far away is a century from now.
pub(crate) fn instant_after(time: Duration) -> std::time::Instant {
    const CENTURY: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
    std::time::Instant::now() + time.min(CENTURY)
}

/// Whether `deadline` has come. [`NEVER`] costs no look at the clock.
pub(crate) fn passed(deadline: Moment) -> bool {
    deadline != NEVER && now() >= deadline
}

/// `!passed(deadline)`, for a deadline that is far away as a rule.
///
/// The exact clock costs as much as the rest of a replay. So the clock of the kernel's ticks is read first, which is never
/// ahead and usually a few milliseconds behind. With less than a second left, the exact clock decides.
#[inline(always)]
pub(crate) fn before(deadline: Moment) -> bool {
    const CLOSE: u64 = 1_000_000_000;
    ticks() + CLOSE < deadline || now() < deadline
}

#[cfg(onceflight_shuttle)]
pub(crate) use model::now;
#[cfg(not(onceflight_shuttle))]
pub(crate) use real::now;

#[cfg(onceflight_shuttle)]
use model::now as ticks;
#[cfg(not(onceflight_shuttle))]
use real::ticks;

#[cfg(all(not(onceflight_shuttle), target_os = "linux"))]
mod real {
    use std::cell::Cell;

    use super::{Moment, Span, read};

    pub(crate) fn now() -> Moment {
        read(libc::CLOCK_BOOTTIME)
    }

    /// The kernel has no clock that is both quick and counts the time that the machine has slept. So a thread looks that time up
    /// once a tick. No thread sees one tick before and after a sleep: the clock goes on while the kernel puts them all to sleep.
    #[inline]
    pub(super) fn ticks() -> Moment {
        std::thread_local! {
            /// The last tick that this thread has seen, and how long the machine had slept by then.
            static LAST: Cell<(Moment, Span)> = const { Cell::new((0, 0)) };
        }
        let tick = read(libc::CLOCK_MONOTONIC_COARSE);
        let (last, mut slept) = LAST.get();
        if tick != last {
            // In this order: if the thread is put off between the two, the ticks are ahead, and the exact clock decides.
            let awake = read(libc::CLOCK_MONOTONIC);
            slept = now().saturating_sub(awake);
            LAST.set((tick, slept));
        }
        tick + slept
    }
}

#[cfg(unix)]
#[allow(unsafe_code)] // the standard library offers neither the clock of the ticks nor that of a boot
#[inline]
fn read(clock: libc::clockid_t) -> Moment {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is ours to write for the call. The clocks exist in every system that Rust
    // supports, so it can't fail; if it did, the time would stand still at 0.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    // Neither is negative, and the sum lasts 584 years.
    #[allow(clippy::cast_sign_loss, clippy::unnecessary_cast)]
    let nanos = (time.tv_sec as u64).wrapping_mul(1_000_000_000) + time.tv_nsec as u64;
    nanos
}

#[cfg(all(not(onceflight_shuttle), not(target_os = "linux")))]
mod real {
    use super::{Moment, span};
    use std::sync::LazyLock;
    use std::time::Instant;

    pub(crate) fn now() -> Moment {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        // Not 0, so that no moment is before every other.
        span(START.elapsed()) + 1
    }

    pub(super) fn ticks() -> Moment {
        now()
    }
}

/// Nanoseconds since the machine booted: one clock for all its processes, which nobody sets. On Linux
/// it goes on while the machine sleeps; on other Unixes it may not, and elsewhere it is the wall clock.
#[cfg(feature = "sqlite")]
pub(crate) fn uptime() -> u64 {
    #[cfg(target_os = "linux")]
    return read(libc::CLOCK_BOOTTIME);
    #[cfg(all(unix, not(target_os = "linux")))]
    return read(libc::CLOCK_MONOTONIC);
    #[cfg(not(unix))]
    return span(std::time::UNIX_EPOCH.elapsed().unwrap_or_default());
}

/// Which boot [`uptime`] counts from. Zeros where the system doesn't tell: not on Linux.
#[cfg(feature = "sqlite")]
pub(crate) fn boot_id() -> std::io::Result<[u8; 16]> {
    if cfg!(not(target_os = "linux")) {
        return Ok([0; 16]);
    }
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    let digits: String = text.trim().split('-').collect();
    let id = if digits.len() == 32 { u128::from_str_radix(&digits, 16).ok() } else { None };
    id.map(u128::to_be_bytes).ok_or_else(|| std::io::Error::other("no UUID"))
}

/// The virtual clock of a model, and its timed waiters.
///
/// Plain `std` state, not the model's: it is no part of what is explored. One clock an OS thread,
/// since all threads of a model run on the one that checks it: so models don't share a clock and
/// can be checked side by side.
#[cfg(onceflight_shuttle)]
pub(crate) mod model {
    use super::{Moment, span};
    use std::cell::RefCell;
    use std::sync::Arc;
    use std::time::Duration;

    std::thread_local! {
        static CLOCK: RefCell<Clock> = RefCell::default();
    }

    #[derive(Default)]
    struct Clock {
        elapsed: Duration,
        sleepers: Vec<(u64, Moment, Arc<shuttle::sync::Condvar>)>,
        next: u64,
    }

    fn with<T>(act: impl FnOnce(&mut Clock) -> T) -> T {
        CLOCK.with_borrow_mut(act)
    }

    pub(crate) fn now() -> Moment {
        with(|clock| span(clock.elapsed)) + 1
    }

    /// A thread inside a timed wait.
    pub(crate) struct Sleeper(u64);

    impl Sleeper {
        pub(crate) fn new(deadline: Moment, condvar: Arc<shuttle::sync::Condvar>) -> Self {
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

    /// Begins a new execution: the clock is back at its start.
    pub fn reset() {
        drop(CLOCK.take());
    }

    /// Moves the clock, and has every timed wait woken whose deadline that passes.
    pub fn advance(by: Duration) {
        with(|clock| clock.elapsed += by);
        if !due().is_empty() {
            // In a thread of its own: what else happens at that time doesn't wait for the sleepers.
            shuttle::thread::spawn(wake);
        }
    }

    /// A waiter that has told its deadline but isn't asleep yet would miss one notification, so it
    /// is repeated until all of them have left.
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
