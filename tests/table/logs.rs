//! Records log messages. A process has only one logger, so all tests share this one.

use std::sync::Once;
use std::thread::{self, ThreadId};

use log::{LevelFilter, Log, Metadata, Record};
use parking_lot::Mutex; // ThreadSanitizer does not instrument `std`'s mutex.

struct Logger;

static LINES: Mutex<Vec<(ThreadId, String)>> = Mutex::new(Vec::new());

impl Log for Logger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        let line = format!("{}: {}", record.target(), record.args());
        LINES.lock().push((thread::current().id(), line));
    }

    fn flush(&self) {}
}

pub fn start() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        log::set_logger(&Logger).unwrap();
        log::set_max_level(LevelFilter::Warn);
    });
}

/// Returns the messages of all threads that contain `text`.
#[cfg(target_os = "linux")]
pub fn lines_with(text: &str) -> Vec<String> {
    let lines = LINES.lock();
    lines.iter().map(|(_, line)| line).filter(|line| line.contains(text)).cloned().collect()
}

/// Calls `work` on a thread with this name, which the messages about its leads contain.
#[cfg(target_os = "linux")]
pub fn on_thread(name: &str, work: impl FnOnce() + Send) {
    thread::scope(|scope| {
        thread::Builder::new().name(name.into()).spawn_scoped(scope, work).unwrap().join().unwrap();
    });
}

/// Returns the number of messages with `text` that `call` logs on this thread.
pub fn count_during(text: &str, call: impl FnOnce()) -> usize {
    start();
    let earlier = LINES.lock().len();
    call();
    let own = thread::current().id();
    let lines = LINES.lock();
    lines[earlier..].iter().filter(|(thread, line)| *thread == own && line.contains(text)).count()
}
