//! Background events reach the program's logger.

use std::sync::Once;
use std::thread::{self, ThreadId};
use std::time::Duration;

use log::{LevelFilter, Log, Metadata, Record};
use parking_lot::{Mutex, MutexGuard}; // ThreadSanitizer doesn't instrument std's locks.

use test_support::polled::Task;

use crate::support::*;

struct Logger;

static LINES: Mutex<Vec<(ThreadId, String)>> = Mutex::new(Vec::new());

impl Log for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "onceflight"
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            LINES.lock().push((thread::current().id(), record.args().to_string()));
        }
    }

    fn flush(&self) {}
}

fn start_logger() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        log::set_logger(&Logger).unwrap();
        log::set_max_level(LevelFilter::Warn);
    });
}

#[track_caller]
fn wait_for_line(text: &str) {
    wait_until(text, || LINES.lock().iter().any(|(_, line)| line.contains(text)));
}

/// Returns the number of messages with `text` that `call` logs on this thread.
pub fn count_during(text: &str, call: impl FnOnce()) -> usize {
    start_logger();
    let own = thread::current().id();
    let count = || {
        LINES.lock().iter().filter(|(thread, line)| *thread == own && line.contains(text)).count()
    };
    let earlier = count();
    call();
    count() - earlier
}

/// The warnings about long waits. They name no key, so only one test at a time may cause them.
pub struct LongWaits {
    _exclusive: MutexGuard<'static, ()>,
}

impl LongWaits {
    const TEXT: &str = " s for a key, which ";

    pub fn capture() -> Self {
        static EXCLUSIVE: Mutex<()> = Mutex::new(());
        start_logger();
        let log = Self { _exclusive: EXCLUSIVE.lock() };
        log.take();
        log
    }

    #[allow(clippy::unused_self, reason = "the receiver proves exclusive access")]
    pub fn contains(&self, text: &str) -> bool {
        LINES.lock().iter().any(|(_, line)| line.contains(Self::TEXT) && line.contains(text))
    }

    /// Removes and returns the warnings so far.
    #[allow(clippy::unused_self, reason = "the receiver proves exclusive access")]
    pub fn take(&self) -> Vec<String> {
        let mut lines = LINES.lock();
        let (taken, others) = lines.drain(..).partition(|(_, line)| line.contains(Self::TEXT));
        *lines = others;
        taken.into_iter().map(|(_, line)| line).collect()
    }
}

#[test]
fn lease_expiry_after_failed_heartbeats_is_logged() {
    start_logger();
    let [one] = processes(|table| table.lease(SHORT));
    one.flaky.every(Operation::Renew, Fault::Fail);
    let _lead = one.begin("k").lead();
    wait_for_line("a lease has ended, because no heartbeat reached the store");
}

#[test]
fn superseded_leader_is_logged() {
    start_logger();
    let [one, two] = processes(|table| table.lease(HEARTBEAT_LEASE));
    let _lead = one.begin("k").lead();
    assert!(two.evict("k").unwrap());
    let _successor = two.begin_now("k").lead();
    wait_for_line("another process took over from a leader in this process");
}

#[test]
fn long_wait_for_another_process_is_logged() {
    let _log = LongWaits::capture();
    let [one, two] = processes(|table| table.log_wait_after(SHORT));
    let lead = one.begin("k").lead();
    std::thread::scope(|scope| {
        let waiting = watch(scope, &two, "k");
        wait_for_line("which another process leads; callers that wait: 1");
        lead.complete(response(201)).unwrap();
        assert_eq!(waiting.join().unwrap().shared(), 201);
    });
}

/// A worker thread has claimed the key for the leader, after waiting for another process.
#[cfg(target_os = "linux")]
#[test]
fn long_local_wait_is_logged_with_the_leaders_thread() {
    let _log = LongWaits::capture();
    let [one, two] = processes(|table| table.log_wait_after(SHORT));
    let lost = one.begin("k").lead();
    let caller = || {
        let begin = || Task::waiting(two.request("k").begin_async());
        let mut first = begin();
        two.flaky.wait_ended(Operation::Claim, 1);
        let _second = begin();
        lost.abandon().unwrap();
        let _lead = eventually("its lead", || first.step());
        wait_for_line("which is led from the thread \"slow-claim\"");
    };
    std::thread::scope(|scope| {
        std::thread::Builder::new().name("slow-claim".into()).spawn_scoped(scope, caller).unwrap();
    });
}

#[test]
fn only_a_failed_refresh_is_logged() {
    let [one] = processes(|table| table.ttl(LONG).renew_before(LONG));
    let memory = onceflight::DedupTable::<u8, u8>::builder().completed_ttl(LONG);
    let memory = memory.renew_before(LONG).build();
    let succeed = || {
        for ttl in [LONG, LONG, Duration::ZERO] {
            one.request("k").ttl(ttl).run(|| response(200)).unwrap();
            memory.request(&1).ttl(ttl).run(|| 1).unwrap();
        }
    };
    assert_eq!(count_during("", succeed), 0);
    let fail = || {
        one.begin("k").lead().cancel().unwrap();
        drop(memory.begin(&1));
    };
    assert_eq!(count_during("a renewal has ended", fail), 2);
}
