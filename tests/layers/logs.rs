//! Collects the warnings of the whole process, because timer threads log too.

use std::sync::{Mutex, MutexGuard, Once, PoisonError};

static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct Logger;

impl log::Log for Logger {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        LINES.lock().unwrap().push(record.args().to_string());
    }

    fn flush(&self) {}
}

/// The warnings since this value was created. Only one test has such a value at a time, so that no
/// test counts the warnings that another one expects.
pub struct Log {
    _exclusive: MutexGuard<'static, ()>,
}

impl Log {
    pub fn start() -> Self {
        static INSTALLED: Once = Once::new();
        static EXCLUSIVE: Mutex<()> = Mutex::new(());
        let exclusive = EXCLUSIVE.lock().unwrap_or_else(PoisonError::into_inner);
        INSTALLED.call_once(|| {
            log::set_logger(&Logger).unwrap();
            log::set_max_level(log::LevelFilter::Warn);
        });
        LINES.lock().unwrap().clear();
        Self { _exclusive: exclusive }
    }

    /// Returns the warnings that contain `text`.
    #[allow(clippy::unused_self, reason = "the caller must hold the lock")]
    pub fn lines_with(&self, text: &str) -> Vec<String> {
        LINES.lock().unwrap().iter().filter(|line| line.contains(text)).cloned().collect()
    }
}
