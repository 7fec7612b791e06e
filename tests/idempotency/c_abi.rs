//! The C ABI over a store: non-blocking settlement, and work whose response isn't stored.
#![allow(unsafe_code)]

use std::ffi::CString;
use std::path::PathBuf;
use std::ptr::{null, null_mut};

use onceflight::ffi::*;
use onceflight::{IdempotencyTable, Response};

use crate::support::wait_until;

/// A table and its event queue.
struct Caller {
    table: *mut onceflight_table,
    queue: *mut onceflight_queue,
}

impl Caller {
    fn open(url: &str) -> Self {
        Self::open_with(url, 60_000)
    }

    fn open_with(url: &str, store_timeout: u64) -> Self {
        let (mut table, mut queue) = (null_mut(), null_mut());
        let url = CString::new(url).unwrap();
        // SAFETY: the pointers are live, and the handles are freed once, by `drop`.
        unsafe {
            let options = onceflight_options_new();
            onceflight_options_set_completed_ttl_ms(options, 3_600_000);
            onceflight_options_set_store_timeout_ms(options, store_timeout);
            assert_eq!(0, onceflight_table_open(url.as_ptr(), options, &raw mut table));
            onceflight_options_free(options);
            assert_eq!(0, onceflight_queue_new(&raw mut queue));
        }
        Self { table, queue }
    }

    /// Returns the code of a begin, the attempt number or status, and the lead.
    fn begin(&self, key: &str) -> (i32, i64, onceflight_lead) {
        let (mut lead, mut response) = (0, null_mut());
        // SAFETY: live pointers; the response is freed once.
        unsafe {
            let (key, len) = (key.as_ptr(), key.len());
            let code =
                onceflight_begin(self.table, key, len, 60_000, &raw mut lead, &raw mut response);
            let detail = if code == ONCEFLIGHT_LEAD {
                let mut info = onceflight_lead_info {
                    struct_size: size_of::<onceflight_lead_info>(),
                    fence: 0,
                    attempt: 0,
                    checkpoint: null_mut(),
                };
                assert_eq!(0, onceflight_lead_details(self.table, lead, &raw mut info));
                info.attempt.into()
            } else {
                onceflight_response_status(response).into()
            };
            onceflight_response_free(response);
            (code, detail, lead)
        }
    }

    fn lead(&self, key: &str) -> onceflight_lead {
        let (code, _, lead) = self.begin(key);
        assert_eq!(ONCEFLIGHT_LEAD, code);
        lead
    }

    /// Returns the result of a settlement, after waiting for its event if it is pending.
    fn settled(&self, code: i32) -> i32 {
        if code != ONCEFLIGHT_PENDING {
            return code;
        }
        let mut event = onceflight_event {
            struct_size: size_of::<onceflight_event>(),
            tag: 0,
            outcome: 0,
            lead: 0,
            response: null_mut(),
        };
        // SAFETY: live pointers.
        assert_eq!(0, unsafe { onceflight_queue_next(self.queue, 60_000, &raw mut event) });
        assert_eq!((7, 0, true), (event.tag, event.lead, event.response.is_null()));
        event.outcome
    }

    /// Starts an asynchronous completion with a one-byte response.
    fn complete(&self, lead: onceflight_lead) -> i32 {
        let (data, ttl) = (b"x".as_ptr(), ONCEFLIGHT_DEFAULT);
        // SAFETY: live pointers.
        unsafe { onceflight_complete_async(self.table, lead, 5, data, 1, ttl, self.queue, 7) }
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        // SAFETY: the handles are freed once, and are no longer in use.
        unsafe {
            onceflight_table_free(self.table);
            onceflight_queue_free(self.queue);
        }
    }
}

/// A database file that is deleted on drop.
struct File(PathBuf);

impl File {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("onceflight-{name}-{}", std::process::id()));
        Self(path)
    }

    fn url(&self) -> String {
        format!("sqlite:{}", self.0.display())
    }
}

impl Drop for File {
    fn drop(&mut self) {
        for end in ["", "-wal", "-shm"] {
            let _ = std::fs::remove_file(format!("{}{end}", self.0.display()));
        }
    }
}

#[test]
fn async_settlements_are_reported_on_the_queue() {
    let file = File::new("settles");
    for url in ["memory:", &file.url()] {
        let caller = Caller::open(url);
        let (table, queue) = (caller.table, caller.queue);
        let pending = if url == "memory:" { ONCEFLIGHT_OK } else { ONCEFLIGHT_PENDING };

        let lead = caller.lead("completed");
        let code = caller.complete(lead);
        assert_eq!((pending, ONCEFLIGHT_OK), (code, caller.settled(code)));
        assert_eq!((ONCEFLIGHT_REPLAYED, 5, 0), caller.begin("completed"));
        assert_eq!(ONCEFLIGHT_E_STALE, caller.settled(caller.complete(lead)));

        // SAFETY: live pointers.
        unsafe {
            let code = onceflight_cancel_async(table, caller.lead("cancelled"), queue, 7);
            assert_eq!((pending, ONCEFLIGHT_OK), (code, caller.settled(code)));
            assert_eq!(1, caller.begin("cancelled").1);

            let code = onceflight_abandon_async(table, caller.lead("abandoned"), queue, 7);
            assert_eq!((pending, ONCEFLIGHT_OK), (code, caller.settled(code)));
            assert_eq!(2, caller.begin("abandoned").1);

            let code = onceflight_complete_unkept_async(table, caller.lead("unkept"), 3, queue, 7);
            assert_eq!((pending, ONCEFLIGHT_OK), (code, caller.settled(code)));
            assert_eq!(ONCEFLIGHT_E_NOT_KEPT, caller.begin("unkept").0);
            assert_eq!(ONCEFLIGHT_E_NULL, onceflight_cancel_async(table, lead, null(), 7));
        }
    }
}

/// A destructor that doesn't know of the completion makes this call.
#[test]
fn abandon_after_async_completion_has_no_effect() {
    let file = File::new("abandons");
    let caller = Caller::open(&file.url());
    for number in 0..50 {
        let lead = caller.lead(&number.to_string());
        let code = caller.complete(lead);
        // SAFETY: a live table.
        unsafe { onceflight_abandon(caller.table, lead) };
        assert_eq!((ONCEFLIGHT_PENDING, ONCEFLIGHT_OK), (code, caller.settled(code)));
        assert_eq!((ONCEFLIGHT_REPLAYED, 5, 0), caller.begin(&number.to_string()));
    }
}

/// No caller owns the lead any more, so the key would otherwise stay blocked for a minute.
#[test]
fn failed_async_completion_is_retried_after_abandon() {
    let file = File::new("made-good");
    let caller = Caller::open_with(&file.url(), 200);
    let lead = caller.lead("k");
    let other = rusqlite::Connection::open(&file.0).unwrap();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let code = caller.complete(lead);
    // SAFETY: a live table.
    assert_eq!(0, unsafe { onceflight_abandon(caller.table, lead) });
    assert_eq!(ONCEFLIGHT_E_STORE, caller.settled(code));
    other.execute_batch("COMMIT").unwrap();
    let start = std::time::Instant::now();
    let (code, status, _) = caller.begin("k");
    assert!([ONCEFLIGHT_SHARED, ONCEFLIGHT_REPLAYED].contains(&code) && status == 5);
    assert!(start.elapsed() < std::time::Duration::from_secs(30));
}

#[test]
fn failed_cancellation_is_finished_and_can_be_repeated() {
    let file = File::new("cancels");
    let successor = Caller::open(&file.url());
    let caller = Caller::open_with(&file.url(), 500);
    // SAFETY: live pointers.
    let cancel = |way, lead| unsafe {
        match way {
            "cancel" => onceflight_cancel(caller.table, lead),
            "cancel_with" => onceflight_cancel_with(caller.table, lead, 1, null(), 0),
            "decline" => onceflight_decline(caller.table, lead),
            _ => caller.settled(onceflight_cancel_async(caller.table, lead, caller.queue, 7)),
        }
    };
    let ways = ["cancel", "cancel_with", "decline", "cancel_async"];
    let leads = ways.map(|way| (way, caller.lead(way)));
    let writer = rusqlite::Connection::open(&file.0).unwrap();
    writer.execute_batch("BEGIN IMMEDIATE").unwrap();
    for (way, lead) in leads {
        assert_eq!(ONCEFLIGHT_E_STORE, cancel(way, lead), "{way}");
        assert_eq!(ONCEFLIGHT_E_STALE, caller.settled(caller.complete(lead)), "{way}");
    }
    assert_eq!(ONCEFLIGHT_E_STORE, cancel("cancel", leads[0].1));
    writer.execute_batch("COMMIT").unwrap();

    for (way, lead) in leads {
        let next = successor.lead(way);
        let mut code = ONCEFLIGHT_E_STORE;
        wait_until("a reply from the store", || {
            code = cancel(way, lead);
            code != ONCEFLIGHT_E_STORE
        });
        assert_eq!([ONCEFLIGHT_OK, ONCEFLIGHT_E_STALE], [code, cancel(way, lead)], "{way}");
        assert_eq!(ONCEFLIGHT_OK, successor.settled(successor.complete(next)), "{way}");
    }
}

#[test]
fn async_completion_is_stored_when_the_table_is_freed() {
    let file = File::new("outlives");
    for key in 0..20 {
        let caller = Caller::open(&file.url());
        let lead = caller.lead(&key.to_string());
        assert_eq!(ONCEFLIGHT_PENDING, caller.complete(lead));
        drop(caller);
        let (code, status, _) = Caller::open(&file.url()).begin(&key.to_string());
        assert!([ONCEFLIGHT_REPLAYED, ONCEFLIGHT_SHARED].contains(&code), "{code}");
        assert_eq!(5, status);
    }
}

/// This holds in memory and over a store. After `forget`, the key is vacant.
#[test]
fn mismatch_takes_precedence_over_not_kept() {
    let file = File::new("unkept");
    for url in ["memory:", &file.url()] {
        let caller = Caller::open(url);
        let begin = |fingerprint: Option<&[u8]>| {
            let (mut lead, mut response) = (0, null_mut());
            let request = onceflight_request {
                struct_size: size_of::<onceflight_request>(),
                key: b"k".as_ptr(),
                key_len: 1,
                fingerprint: fingerprint.map_or(null(), <[u8]>::as_ptr),
                fingerprint_len: fingerprint.map_or(0, <[u8]>::len),
                timeout_ms: 60_000,
                lease_ms: ONCEFLIGHT_DEFAULT,
                ttl_ms: ONCEFLIGHT_DEFAULT,
                flags: 0,
                http_name: std::ptr::null(),
                stale_for_ms: 0,
                renew_before_ms: 0,
            };
            let (request, leads, responses) =
                (&raw const request, &raw mut lead, &raw mut response);
            // SAFETY: live pointers.
            (unsafe { onceflight_begin_request(caller.table, request, leads, responses) }, lead)
        };
        for payload in [None, Some(&b"a"[..])] {
            let (code, lead) = begin(payload);
            assert_eq!(ONCEFLIGHT_LEAD, code);
            // SAFETY: live pointers.
            unsafe {
                assert_eq!(0, onceflight_complete_unkept(caller.table, lead, 3));
                assert_eq!(ONCEFLIGHT_E_NOT_KEPT, begin(payload).0);
                assert_eq!(ONCEFLIGHT_E_MISMATCH, begin(Some(b"b")).0);
                assert_eq!(0, onceflight_forget(caller.table, b"k".as_ptr(), 1));
            }
        }
    }
}

/// The other key is a suffix of the evicted one, after what could be an HTTP scope.
#[test]
fn repeated_evict_deletes_no_other_key() {
    let file = File::new("evicts");
    let (scope, key) = ("shop.example.com", "7@shop.example"); // 16 bytes, as an HTTP server's scope has
    let shop = IdempotencyTable::builder().scope(scope).open(&file.url()).unwrap();
    let others = "7@shop.example@ann";
    for key in [key, others] {
        shop.run(key, || Response::new(201, b"paid")).unwrap();
    }
    let caller = Caller::open(&file.url());
    // SAFETY: live pointers.
    let evict = || unsafe {
        onceflight_evict(caller.table, scope.as_ptr(), scope.len(), key.as_ptr(), key.len())
    };
    assert_eq!([1, 0], [evict(), evict()]);
    assert!(shop.look_up(others).unwrap().is_some());
}
