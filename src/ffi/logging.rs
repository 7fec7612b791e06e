//! The library's log for programs in other languages. Those programs poll the log, because the C
//! ABI has no callbacks. The first call installs a `log` logger that queues the lines.

use std::collections::VecDeque;
use std::ffi::c_char;
use std::ptr;
use std::sync::Arc;

use log::{LevelFilter, Log, Metadata, Record};

use super::code::{
    CallFailure, ONCEFLIGHT_E_TIMEOUT, ONCEFLIGHT_E_UNSUPPORTED, ONCEFLIGHT_OK, entry, write_text,
};
use super::options::duration;
use crate::platform::clock;
use crate::platform::sync::{Condvar, Mutex, StaticMutex, static_mutex};

/// The capacity of the queue. A full queue drops its oldest line.
const CAPACITY: usize = 256;

static QUEUE: StaticMutex<Option<Arc<Queue>>> = static_mutex!(None);
static LISTENER: Listener = Listener { _has_an_address: 0 };

#[derive(Default)]
struct Queue {
    events: Mutex<VecDeque<String>>,
    not_empty: Condvar,
}

struct Listener {
    _has_an_address: u8,
}

impl Log for Listener {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "onceflight"
    }

    fn log(&self, record: &Record<'_>) {
        if !self.enabled(record.metadata()) {
            return;
        }
        let queue = queue();
        let mut events = queue.events.lock();
        if events.len() == CAPACITY {
            events.pop_front();
        }
        events.push_back(record.args().to_string());
        drop(events);
        queue.not_empty.notify_one();
    }

    fn flush(&self) {}
}

fn queue() -> Arc<Queue> {
    Arc::clone(QUEUE.lock().get_or_insert_default())
}

/// Takes the next line from the library's log, waiting up to `timeout_ms`.
///
/// The log contains warnings about events that no call reports as an error: for example, a store
/// became unavailable or recovered, a lead was taken over, or a caller has waited for a long time.
/// The log never contains keys, payloads or passwords. Collection starts with the first call of
/// this function, and the last 256 lines are retained. `buffer` and `size` are as in
/// onceflight_last_error.
///
/// @retval ONCEFLIGHT_E_TIMEOUT No line arrived in time.
/// @retval ONCEFLIGHT_E_BUFFER The buffer is too small. The line remains in the log.
/// @retval ONCEFLIGHT_E_UNSUPPORTED This is a Rust program whose own logger receives the lines.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_log_next(
    timeout_ms: u64,
    buffer: *mut c_char,
    size: *mut usize,
) -> i32 {
    entry(|| {
        if size.is_null() {
            return Err(CallFailure::null("size"));
        }
        listen()?;
        let queue = queue();
        let until = clock::after(clock::span(duration(timeout_ms)));
        let mut events = queue.events.lock();
        while events.is_empty() {
            if clock::passed(until) {
                return Err(CallFailure::new(ONCEFLIGHT_E_TIMEOUT, "no event arrived in time"));
            }
            events = queue.not_empty.wait(events, until);
        }
        // SAFETY: the caller's buffer has `*size` writable bytes.
        let code = unsafe { write_text(&events[0], buffer, size) };
        if code != ONCEFLIGHT_OK {
            return Err(CallFailure::new(
                code,
                "the buffer is too small for the event; its size is in *size",
            ));
        }
        events.pop_front();
        Ok(ONCEFLIGHT_OK)
    })
}

fn listen() -> Result<(), CallFailure> {
    if log::set_logger(&LISTENER).is_ok() {
        log::set_max_level(LevelFilter::Warn);
    }
    if ptr::addr_eq(log::logger(), &raw const LISTENER) {
        return Ok(());
    }
    let detail = "this program has its own logger, which gets the events; read them there";
    Err(CallFailure::new(ONCEFLIGHT_E_UNSUPPORTED, detail))
}
