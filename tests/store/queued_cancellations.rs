//! A program that exits with many queued cancellations blocks none of their keys.
//!
//! Sixteen workers need two seconds for these cancellations, and a closing table waits one second
//! for calls that make no progress.

use std::time::Duration;

use onceflight::IdempotencyTable;
use onceflight::asynchronous::StoreBegin;
use onceflight::store::RecordState;
use test_support::proxy::Proxy;
use test_support::servers::Servers;

use crate::harness::LONG;

const KEYS: usize = 640;
const ROUND_TRIP: Duration = Duration::from_millis(50);

/// Calls `cancel_and_exit` with the URL of a server, and a function that makes that server distant.
fn assert_all_keys_are_released(cancel_and_exit: impl FnOnce(&str, &dyn Fn())) {
    let servers = Servers::start("redis", &[]);
    let (proxies, url) = Proxy::for_url(&servers.url);
    cancel_and_exit(&url, &|| proxies[0].delay_replies(ROUND_TRIP));
    proxies[0].freeze();
    let records = IdempotencyTable::open(&servers.url).unwrap().list_scope("", KEYS).unwrap();
    let blocked = records.iter().filter(|record| record.state != RecordState::Released);
    assert_eq!(0, blocked.count());
}

#[test]
fn dropped_table_waits_for_them() {
    assert_all_keys_are_released(|url, make_distant| {
        let table = IdempotencyTable::builder().at_most_once().lease(LONG).open(url).unwrap();
        let lead = |number: usize| match pollster::block_on(
            table.request(&number.to_string()).begin_async(),
        ) {
            Ok(StoreBegin::Lead(lead)) => lead,
            other => panic!("the key is new: {other:?}"),
        };
        let leads: Vec<_> = (0..KEYS).map(lead).collect();
        make_distant();
        for lead in leads {
            drop(lead.cancel());
        }
    });
}

#[cfg(feature = "capi-core")]
#[test]
#[allow(unsafe_code, reason = "the test calls the C ABI")]
fn freed_c_table_cancels_the_remaining_leads() {
    use std::ffi::CString;
    use std::ptr::null_mut;

    use onceflight::ffi::*;

    assert_all_keys_are_released(|url, make_distant| {
        let url = CString::new(url).unwrap();
        let mut table = null_mut();
        let mut queue = null_mut();
        let mut leads = [0; KEYS];
        // SAFETY: the pointers are live, and each handle is freed once, after its last use.
        unsafe {
            let options = onceflight_options_new();
            onceflight_options_set_at_most_once(options, 1);
            assert_eq!(0, onceflight_table_open(url.as_ptr(), options, &raw mut table));
            onceflight_options_free(options);
            assert_eq!(0, onceflight_queue_new(&raw mut queue));
            for (number, lead) in leads.iter_mut().enumerate() {
                let key = number.to_string();
                let mut response = null_mut();
                let code =
                    onceflight_begin(table, key.as_ptr(), key.len(), 0, lead, &raw mut response);
                assert_eq!(ONCEFLIGHT_LEAD, code);
            }
            make_distant();
            for lead in leads {
                assert_eq!(ONCEFLIGHT_PENDING, onceflight_cancel_async(table, lead, queue, 0));
            }
            onceflight_table_free(table);
            onceflight_queue_free(queue);
        }
    });
}
