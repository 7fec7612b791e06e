//! Controls the clocks of processes that preload `wall_clock.c`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use test_support::{TempDir, temp_dir};

use crate::harness::eventually;

pub struct WallClock(TempDir);

impl WallClock {
    pub fn new() -> Self {
        let clock = Self(temp_dir());
        clock.write(0, 0);
        let mut gcc = Command::new("gcc");
        gcc.args(["-O1", "-shared", "-fPIC", "-o"]).arg(clock.library());
        gcc.arg(format!("-DOFFSET=\"{}\"", clock.offset().display()));
        gcc.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/crash/wall_clock.c"));
        assert!(gcc.status().expect("gcc").success());
        clock
    }

    /// Returns the path to put in `LD_PRELOAD`.
    pub fn library(&self) -> PathBuf {
        self.0.path().join("wall_clock.so")
    }

    /// Sets the offset of the wall clock.
    #[cfg(any(feature = "postgres", feature = "mysql", feature = "redis", feature = "memcached"))]
    pub fn set(&self, seconds: i64) {
        self.write(seconds, 0);
    }

    /// Simulates a suspension of the machine.
    ///
    /// The library measures the suspended time once per tick of the coarse clock, because a real
    /// suspension always ends in a later tick. The simulated one therefore lasts until then too.
    pub fn sleep(&self, seconds: i64) {
        self.write(0, seconds);
        let tick = coarse_time();
        eventually("the coarse clock's next tick", || (coarse_time() != tick).then_some(()));
    }

    /// Replaces the file atomically, so that no process reads a partial one.
    fn write(&self, set: i64, slept: i64) {
        let new = self.offset().with_extension("new");
        fs::write(&new, format!("{set} {slept}")).expect("a file");
        fs::rename(&new, self.offset()).expect("the same directory");
    }

    fn offset(&self) -> PathBuf {
        self.0.path().join("offset")
    }
}

/// Returns the seconds and nanoseconds of the library's coarse clock. Only Linux has a separate one.
fn coarse_time() -> impl Eq {
    #[cfg(target_os = "linux")]
    const CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC_COARSE;
    #[cfg(not(target_os = "linux"))]
    const CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writes.
    let status = unsafe { libc::clock_gettime(CLOCK, &raw mut time) };
    assert_eq!(status, 0, "the clock should exist");
    (time.tv_sec, time.tv_nsec)
}
