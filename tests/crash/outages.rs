//! Servers are stopped, killed or frozen under load, and then come back.
//!
//! | During the outage | Afterwards |
//! |-|-|
//! | Calls fail in time with a store error and execute nothing | The same tables work again |
//! | Completed keys are unavailable | They are replayed |
//! | A lead whose completion failed stays live | It completes |
//! | Its followers keep waiting or get an error | The waiting ones get its response |
//!
//! Memcached loses its records when it stops, so the last two rows only require that no call hangs.
//! [`caller`] checks the invariants of the load.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use onceflight::idempotency::Begin;
use onceflight::{Error, ErrorKind};
use test_support::servers::Servers;

use crate::caller::{self, Caller, Counters, STORE_TIMEOUT};
use crate::harness::{
    BeginExt, Fixture, MAX_WAIT, Random, SetOnDrop, eventually, on_every_server, response, seed,
};
use crate::ledger::{Entry, Ledger};
use crate::worker::CrashPlan;

on_every_server!(tables_recover_from_outages);

const LONG: Duration = Duration::from_secs(3600);

fn tables_recover_from_outages(fixture: &Fixture) {
    let servers = Servers::start(fixture.store, &[]);
    let fixture = &fixture.at(servers.url.clone());
    for (down, up) in [("stop", "start"), ("kill", "start"), ("freeze", "thaw")] {
        let loses_records = fixture.store == "memcached" && up == "start";
        outage(fixture, &servers, down, up, loses_records);
    }
}

fn outage(fixture: &Fixture, servers: &Servers, down: &str, up: &str, loses_records: bool) {
    let server = match fixture.store {
        "redis_cluster" => "redis-cluster-2",
        "memcached" => "memcached-1",
        only => only,
    };
    // Each outage uses its own scope.
    let tables = [(); 2].map(|()| {
        fixture.table(|table| caller::configure(table).scope(format!("{} {down}", fixture.scope)))
    });
    let path = fixture.dir.join(down);
    let (ledger, counters, crash_plan) =
        (Ledger::open(&path), Counters::default(), CrashPlan::none());
    let (is_done, next, seed) = (AtomicBool::new(false), AtomicU64::new(0), seed());
    let caller = |number: usize| {
        let random = Random(seed.wrapping_add(number as u64));
        let (table, ledger) = (&tables[number % 2], &ledger);
        Caller { table, ledger, crash_plan: &crash_plan, random, counters: &counters }
    };
    tables[0].begin("kept").lead().complete(response("kept")).unwrap();
    let lead = tables[0].request("held").lease(LONG).begin().lead();
    thread::scope(|scope| {
        let _end = SetOnDrop(&is_done);
        for number in 0..4 {
            let (mut caller, is_done, next) = (caller(number), &is_done, &next);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    let key = next.load(Ordering::Relaxed);
                    if caller.request_key(key, Duration::from_millis(300)) {
                        next.fetch_max(key + 1, Ordering::Relaxed);
                    }
                }
            });
        }
        let waiting = [0, 1, 1].map(|table| {
            let table = &tables[table];
            scope.spawn(move || table.begin_timeout("held", MAX_WAIT).map(finish))
        });
        eventually("a follower", || (tables[0].stats().waiting > 0).then_some(()));
        await_more(&counters.responses, 8);

        servers.control(server, down);
        if down == "kill" {
            ledger.record(&Entry::ServerLost);
        }
        await_more(&counters.failures, 5);
        // This may succeed in a cluster, if the key is on another server.
        let completed = caller::assert_timely(STORE_TIMEOUT, || lead.complete(response("held")));
        servers.control(server, up);

        // Wait for more responses than the calls in flight could produce.
        await_more(&counters.responses, 20);
        if let Err(refused) = completed {
            assert_eq!(refused.error.kind(), ErrorKind::Store, "{}", refused.error);
            let lead = refused.lead.expect("a live lead");
            let again = lead.complete(refused.response).map_err(Error::from);
            assert!(loses_records || again.is_ok(), "after {down} and {up}: {again:?}");
        }
        for waiting in waiting {
            match waiting.join().expect("no panic") {
                Ok(data) => assert!(loses_records || data == b"held"),
                Err(error) => assert_eq!(error.kind(), ErrorKind::Store, "{error}"),
            }
        }
    });
    if loses_records {
        return;
    }
    assert_eq!(tables[1].begin("kept").response().data(), b"kept");
    let may_be_undone = fixture.shows_unlogged_writes();
    let summary = caller::check_invariants(caller(0), &path, next.into_inner(), &|_| may_be_undone);
    println!("{}, {down}: {summary:?}, {} failures", fixture.store, counters.failures.into_inner());
}

/// Returns the response's data. A caller that became the leader completes the key first.
fn finish(begun: Begin<'_>) -> Vec<u8> {
    match begun {
        Begin::Lead(lead) => {
            lead.complete(response("led again")).expect("the store is back");
            b"led again".into()
        }
        Begin::Shared(response) | Begin::Replayed(response) => response.data().into(),
        Begin::Bypass => unreachable!("no leader declines"),
    }
}

/// Waits until `counter` has increased by `more`.
fn await_more(counter: &AtomicUsize, more: usize) {
    let goal = counter.load(Ordering::Relaxed) + more;
    eventually("more", || (counter.load(Ordering::Relaxed) >= goal).then_some(()));
}
