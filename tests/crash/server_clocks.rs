//! The wall clock of a server jumps while tables have records on it.
//!
//! | Jump | Postgres, MariaDB, Redis | Memcached |
//! |-|-|-|
//! | Backwards | Leases and responses last longer; fences still increase | No effect |
//! | Forwards | They expire early, and a successor with a higher fence may take over | No effect |
//!
//! The servers load `wall_clock.c`, which reads the offset from a file that the test writes.

use std::fs;
use std::time::Duration;

use onceflight::{ErrorKind, IdempotencyTable};
use test_support::servers::Servers;

use crate::harness::{BeginExt, Fixture, on_every_store, response};
use crate::wall_clock::WallClock;

on_every_store!(@postgres, "postgres":
    backward_jump_expires_nothing
    forward_jump_expires_leases_and_fences_increase
    forgotten_response_is_not_replayed_at_an_earlier_time
);
on_every_store!(@mysql, "mysql":
    backward_jump_expires_nothing
    forward_jump_expires_leases_and_fences_increase
    forgotten_response_is_not_replayed_at_an_earlier_time
);
on_every_store!(@redis, "redis":
    backward_jump_expires_nothing
    forward_jump_expires_leases_and_fences_increase
    forgotten_response_is_not_replayed_at_an_earlier_time
);
on_every_store!(@memcached, "memcached": jumps_have_no_effect);

const HOUR: Duration = Duration::from_secs(3600);
const HOURS: i64 = 3600;
const YEARS: i64 = 365 * 24 * HOURS;

/// Servers whose wall clock a test can set.
struct Clocks {
    servers: Servers,
    clock: WallClock,
}

impl Clocks {
    fn start(store: &str) -> Self {
        let clock = WallClock::new();
        let servers = Servers::start(store, &[("LD_PRELOAD", clock.library().as_os_str())]);
        let names =
            if store == "memcached" { &["memcached-1", "memcached-2"][..] } else { &[store] };
        for server in names {
            let maps = format!("/proc/{}/maps", servers.process(server));
            let maps = fs::read_to_string(maps).expect("its memory map");
            assert!(maps.contains("wall_clock.so"), "{server} has another clock");
        }
        Self { servers, clock }
    }

    fn set(&self, seconds: i64) {
        self.clock.set(seconds);
    }
}

/// Opens two tables, as two processes would. A lost lead is retained for ten hours.
fn tables(fixture: &Fixture, clocks: &Clocks) -> [IdempotencyTable; 2] {
    let fixture = fixture.at(clocks.servers.url.clone());
    [(); 2].map(|()| fixture.table(|table| table.lease(HOUR).ttl(10 * HOUR).heartbeat(false)))
}

#[track_caller]
fn assert_in_progress(table: &IdempotencyTable, key: &str) {
    let error = table.begin_timeout(key, Duration::ZERO).expect_err("the key is in progress");
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
}

fn backward_jump_expires_nothing(fixture: &Fixture) {
    let clock = Clocks::start(fixture.store);
    let [table, other] = tables(fixture, &clock);
    let lead = table.begin("led").lead();
    table.begin("done").lead().complete(response("done")).unwrap();
    let gone = table.begin("gone").lead();
    let fence = gone.fence();
    gone.cancel().unwrap();

    clock.set(-10 * YEARS);
    assert_in_progress(&other, "led");
    assert_eq!(other.begin("done").response().data(), b"done");
    let again = other.begin("gone").lead();
    assert!(again.fence() > fence, "{} after {fence}", again.fence());
    again.complete(response("again")).unwrap();
    lead.complete(response("led")).expect("no takeover happened");
    assert_eq!(other.begin("led").response().data(), b"led");
    assert_eq!(table.begin("gone").response().data(), b"again");
}

/// The jump stands for a reader that has read the clock just before the completion.
fn forgotten_response_is_not_replayed_at_an_earlier_time(fixture: &Fixture) {
    let clock = Clocks::start(fixture.store);
    let [table, other] = tables(fixture, &clock);
    let lead = table.begin("k").lead();
    other.forget("k").unwrap();
    lead.complete(response("outdated")).unwrap();
    let batch = table.run_many(["a", "b"], |keys| {
        other.forget("a").unwrap();
        vec![response("outdated"); keys.len()]
    });
    assert!(batch.iter().all(Result::is_ok));

    clock.set(-1);
    for key in ["k", "a"] {
        assert!(other.look_up(key).unwrap().is_none());
        other.begin(key).lead().cancel().unwrap();
    }
}

fn forward_jump_expires_leases_and_fences_increase(fixture: &Fixture) {
    let clock = Clocks::start(fixture.store);
    let [table, other] = tables(fixture, &clock);
    let leads = ["led", "left alone"].map(|key| table.begin(key).lead());
    let done = table.begin("done").lead();
    let fence = done.fence();
    done.complete_for(response("done"), HOUR).unwrap();

    clock.set(2 * HOURS);
    // This uses a connection whose reading of the server's clock is now outdated.
    table.begin("new").lead().complete(response("new")).expect("the clock is read again");
    let successor = other.begin("led").lead();
    assert_eq!(successor.attempt(), 2);
    let [lead, alone] = leads;
    assert!(successor.fence() > lead.fence());
    let refused = lead.complete(response("late")).unwrap_err();
    assert_eq!(refused.error.kind(), ErrorKind::Stale);
    successor.complete(response("successor")).unwrap();
    assert_eq!(table.begin("led").response().data(), b"successor");
    alone.complete(response("in time")).expect("no takeover happened");
    assert_eq!(other.begin("left alone").response().data(), b"in time");
    let anew = other.begin("done").lead();
    assert_eq!(anew.attempt(), 1, "it has expired");
    assert!(anew.fence() > fence);
    anew.cancel().unwrap();
}

/// Memcached measures time with a monotonic clock.
fn jumps_have_no_effect(fixture: &Fixture) {
    let clock = Clocks::start(fixture.store);
    let [table, other] = tables(fixture, &clock);
    let lead = table.begin("led").lead();
    table.begin("done").lead().complete(response("done")).unwrap();
    for off in [10 * YEARS, -10 * YEARS] {
        clock.set(off);
        assert_in_progress(&other, "led");
        assert_eq!(other.begin("done").response().data(), b"done");
        let key = format!("{off} s off");
        table.begin(&key).lead().complete(response("then")).unwrap();
        assert_eq!(other.begin(&key).response().data(), b"then");
    }
    lead.complete(response("led")).expect("no takeover happened");
    assert_eq!(other.begin("led").response().data(), b"led");
}
