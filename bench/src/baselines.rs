//! Baselines that do only the unavoidable part of the work, which gives lower bounds.

use std::hint::black_box;
use std::iter;
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use crate::contestant::{Contestant, Value, response};
use crate::keys::{Key, Short, number};

/// A single futex that wakes all waiters, which measures the kernel's cost. It supports one flight.
pub struct Futex {
    word: AtomicU32,
    value: OnceLock<Value>,
}

const VACANT: u32 = 0;
const IN_FLIGHT: u32 = 1;
const COMPLETED: u32 = 2;

impl Futex {
    pub fn new() -> Self {
        Self { word: AtomicU32::new(VACANT), value: OnceLock::new() }
    }
}

impl<K: Key> Contestant<K> for Futex {
    type Response = Value;

    fn run<'w>(&self, _: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        use Ordering::{Acquire, Relaxed, Release};
        if self.word.compare_exchange(VACANT, IN_FLIGHT, Acquire, Relaxed).is_ok() {
            let _ = self.value.set(Value::clone(work()));
            self.word.store(COMPLETED, Release);
            wake(&self.word);
            return None;
        }
        while self.word.load(Acquire) == IN_FLIGHT {
            wait(&self.word, IN_FLIGHT);
        }
        self.value.get().cloned()
    }
}

/// One futex per key in a fixed array, which is possible only because the benchmark knows its keys.
/// It stores and passes no results, since all responses are equal.
///
/// | Low bits | State of the key |
/// |-|-|
/// | `VACANT` | not in flight |
/// | `IN_FLIGHT` | in flight |
/// | `AWAITED` | in flight, with a sleeping follower |
///
/// The remaining bits count the key's flights.
pub struct FutexPerKey {
    words: Vec<AtomicU32>,
    /// Number of times that a follower yields before it sleeps.
    yields: usize,
    value: Value,
}

const AWAITED: u32 = 2;
const NEXT: u32 = 4;

impl FutexPerKey {
    pub fn new(keys: usize, yields: usize) -> Self {
        let words = iter::repeat_with(|| AtomicU32::new(VACANT)).take(keys).collect();
        Self { words, yields, value: response() }
    }

    /// Blocks until the flight identified by `seen` has ended.
    fn follow(&self, word: &AtomicU32, seen: u32) {
        let flight = seen / NEXT;
        let over = || word.load(Ordering::Acquire) / NEXT != flight;
        for _ in 0..self.yields {
            thread::yield_now();
            if over() {
                return;
            }
        }
        let awaited = flight * NEXT + AWAITED;
        let in_flight = flight * NEXT + IN_FLIGHT;
        let _ = word.compare_exchange(in_flight, awaited, Ordering::Relaxed, Ordering::Relaxed);
        while !over() {
            wait(word, awaited);
        }
    }
}

impl Contestant<Short> for FutexPerKey {
    type Response = Value;

    fn run<'w>(&self, key: &Short, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        let word = &self.words[number(key) as usize];
        let mut seen = word.load(Ordering::Acquire);
        while seen % NEXT == VACANT {
            match word.compare_exchange(
                seen,
                seen + IN_FLIGHT,
                Ordering::Acquire,
                Ordering::Acquire,
            ) {
                Ok(_) => {
                    black_box(work());
                    if word.swap(seen + NEXT, Ordering::Release) % NEXT == AWAITED {
                        wake(word);
                    }
                    return None;
                }
                Err(other) => seen = other,
            }
        }
        self.follow(word, seen);
        Some(Value::clone(&self.value))
    }
}

/// Every caller does its own work.
pub struct NoDedup;

impl<K: Key> Contestant<K> for NoDedup {
    type Response = Value;

    fn run<'w>(&self, _: &K, work: impl FnOnce() -> &'w Value) -> Option<Value> {
        black_box(work());
        None
    }
}

fn wait(word: &AtomicU32, expected: u32) {
    futex(word, libc::FUTEX_WAIT, expected);
}

fn wake(word: &AtomicU32) {
    futex(word, libc::FUTEX_WAKE, i32::MAX as u32);
}

fn futex(word: &AtomicU32, operation: i32, argument: u32) {
    let operation = operation | libc::FUTEX_PRIVATE_FLAG;
    let no_deadline = ptr::null::<libc::timespec>();
    // SAFETY: `word` is borrowed for the duration of the call, and the kernel validates the other
    // arguments.
    unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), operation, argument, no_deadline) };
}
