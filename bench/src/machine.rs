//! Machine introspection: cores, clocks, core-to-core latency and load from other processes.

use std::fs;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::rounds;

/// Returns the cores available to the process at the first call.
pub fn cores() -> &'static [usize] {
    static CORES: OnceLock<Vec<usize>> = OnceLock::new();
    CORES.get_or_init(allowed)
}

fn allowed() -> Vec<usize> {
    // SAFETY: a zeroed `cpu_set_t` is a valid empty set, and its size is passed with it.
    let set = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        assert_eq!(libc::sched_getaffinity(0, size_of_val(&set), &raw mut set), 0);
        set
    };
    // SAFETY: every index is below `CPU_SETSIZE`.
    (0..libc::CPU_SETSIZE as usize).filter(|core| unsafe { libc::CPU_ISSET(*core, &set) }).collect()
}

/// Pins this thread to one core.
pub fn pin(core: usize) {
    // SAFETY: a zeroed `cpu_set_t` is a valid empty set, and `core` comes from `cores`.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(core, &mut set);
        assert_eq!(libc::sched_setaffinity(0, size_of_val(&set), &raw const set), 0);
    }
}

/// Minimizes this thread's timer slack, which otherwise extends each sleep by up to 50 µs.
pub fn minimize_timer_slack() {
    // SAFETY: this only changes the calling thread's timer slack.
    unsafe { libc::prctl(libc::PR_SET_TIMERSLACK, 1, 0, 0, 0) };
}

pub fn time(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writes.
    assert_eq!(unsafe { libc::clock_gettime(clock, &raw mut time) }, 0);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Measures the time to move a cache line between two cores, in ns. A hypervisor can migrate
/// virtual cores within minutes, so this is measured around each round without turns.
pub fn core_to_core_latency(a: usize, b: usize) -> f64 {
    rounds::median((0..5).map(|_| ping_pong(a, b)).collect())
}

fn ping_pong(a: usize, b: usize) -> f64 {
    const PASSES: u64 = 4_000;
    let line = AtomicU64::new(0);
    let play = |core, parity| {
        pin(core);
        let start = Instant::now();
        for step in (0..PASSES).filter(|step| step % 2 == parity) {
            while line.load(Ordering::Acquire) != step {
                std::hint::spin_loop();
            }
            line.store(step + 1, Ordering::Release);
        }
        start.elapsed()
    };
    thread::scope(|scope| {
        let other = scope.spawn(|| play(b, 1));
        let mine = scope.spawn(|| play(a, 0)).join().expect("ping");
        let peer = other.join().expect("pong");
        mine.min(peer).as_secs_f64() * 1e9 / PASSES as f64
    })
}

/// Measures the CPU time used by other processes during a measurement.
pub struct NoiseMonitor {
    start: Instant,
    busy: f64,
    stolen: f64,
    own: Duration,
}

impl NoiseMonitor {
    pub fn start() -> Self {
        let (busy, stolen) = times();
        Self { start: Instant::now(), busy, stolen, own: time(libc::CLOCK_PROCESS_CPUTIME_ID) }
    }

    /// Returns the fraction of the machine used by other processes or the hypervisor since the
    /// start. The kernel counts in ticks, so two ticks are ignored as rounding error.
    pub fn noise(&self) -> f64 {
        let (busy, stolen) = times();
        let own = (time(libc::CLOCK_PROCESS_CPUTIME_ID) - self.own).as_secs_f64();
        let others = (busy - self.busy - own).max(0.0) + (stolen - self.stolen).max(0.0);
        let machine = self.start.elapsed().as_secs_f64() * cores().len() as f64;
        (others - 2.0 / ticks()).max(0.0) / machine
    }
}

fn ticks() -> f64 {
    // SAFETY: `sysconf` has no preconditions.
    unsafe { libc::sysconf(libc::_SC_CLK_TCK) as f64 }
}

/// Returns the total busy time and steal time of all cores, in seconds.
fn times() -> (f64, f64) {
    let stat = fs::read_to_string("/proc/stat").expect("/proc/stat");
    let line = stat.lines().next().unwrap_or_default();
    let fields: Vec<f64> = line.split_whitespace().skip(1).flat_map(str::parse).collect();
    // user nice system idle iowait irq softirq steal
    let at = |field: usize| fields.get(field).copied().unwrap_or(0.0) / ticks();
    (at(0) + at(1) + at(2) + at(5) + at(6), at(7))
}
