//! A name server that is silent or slow.

use std::time::Duration;
use std::{fs, thread};

use onceflight::{Error, ErrorKind, IdempotencyTable};
use test_support::proxy::listen;
use test_support::resolver::with_mock;

use crate::harness::*;

/// The maximum number of threads that look up one name.
const MAX_LOOKUPS: usize = 16;
const CALLERS: usize = 3 * MAX_LOOKUPS;

/// Memcached opens without a server, so only its first call fails.
fn failed_call(url: String, store_timeout: Duration) -> Error {
    let builder = IdempotencyTable::builder().store_timeout(store_timeout);
    within(MAX_WAIT, move || builder.open(&url).and_then(|table| table.look_up("k")).unwrap_err())
}

fn assert_lookup_times_out(url: &str) {
    // On a loaded machine, the time can be over before the lookup begins.
    let error = eventually("an error that names the lookup", || {
        let error = failed_call(url.into(), SHORT);
        error.to_string().contains("name could not be resolved in time").then_some(error)
    });
    assert_eq!(ErrorKind::Store, error.kind(), "{error}");
}

#[test]
fn silent_name_server_is_an_outage() {
    with_mock("name_servers::silent_name_server_is_an_outage", || {
        for url in [
            "postgres://user@silent.test:1/db",
            "mysql://user@silent.test:1/db",
            "redis://silent.test:1",
            "redis-cluster://silent.test:1",
            "redis+sentinel://silent.test:1/0?service=main",
            "memcached://silent.test:1",
        ] {
            assert_lookup_times_out(url);
        }
    });
}

#[test]
fn silent_name_costs_few_threads_and_spares_the_next_host() {
    with_mock("name_servers::silent_name_costs_few_threads_and_spares_the_next_host", || {
        concurrently(CALLERS, |_| assert_lookup_times_out("mysql://user@silent.test:1/db"));
        let tasks = fs::read_dir("/proc/self/task").unwrap().flatten();
        let names = tasks.filter_map(|task| fs::read_to_string(task.path().join("comm")).ok());
        let lookups = names.filter(|name| name.trim_end() == "onceflight-dns").count();
        assert!(lookups <= MAX_LOOKUPS, "{lookups} threads");

        let second = listen();
        let port = second.local_addr().unwrap().port();
        let accepted = thread::spawn(move || second.accept().map(drop));
        let url = format!("mysql://user@silent.test:1,second.test:{port}/db");
        eventually("a connection to the second host", || {
            failed_call(url.clone(), Duration::from_secs(1));
            accepted.is_finished().then_some(())
        });
    });
}

#[test]
fn slow_name_server_serves_more_callers_than_threads() {
    with_mock("name_servers::slow_name_server_serves_more_callers_than_threads", || {
        let url = World::new(&REDIS).url.replace("127.0.0.1", "slow.test");
        assert!(url.contains("slow.test"), "{url}");
        concurrently(CALLERS, |_| {
            IdempotencyTable::builder().store_timeout(MAX_WAIT).open(&url).unwrap();
        });
    });
}
