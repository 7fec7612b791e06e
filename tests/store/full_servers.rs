//! On a full server that may not evict, a leader keeps its lease, and its response is stored once
//! there is capacity.

use std::sync::Arc;
use std::time::Duration;

use onceflight::idempotency::Begin;
use onceflight::store::{Claimed, RecordKey, Response, Store};
use onceflight::{ErrorKind, IdempotencyTable};

use crate::harness::*;
use crate::{memcached_servers, redis_servers};

/// Long enough for heartbeats to renew it on a slow machine.
const LEASE: Duration = Duration::from_secs(2);

/// Neither the lease nor the response may be lost while the server cannot store the response.
fn assert_keeps_lease_and_response(
    open: impl Fn() -> Arc<dyn Store>,
    fill: impl FnOnce(),
    empty: impl FnOnce(),
) {
    let table = || {
        IdempotencyTable::builder().lease(LEASE).store_timeout(LEASE).over(open()).expect("a table")
    };
    let (here, elsewhere) = (table(), table());
    let Ok(Begin::Lead(lead)) = here.begin("k") else { panic!("the key is new") };
    fill();
    let response = Response::new(200, &vec![b'x'; 200 << 10]);
    let refused = lead.complete(response.clone()).expect_err("the server is full");
    assert_eq!(refused.error.kind(), ErrorKind::Store, "{refused}");
    drop(refused); // The process keeps running.

    let left =
        || elsewhere.look_up("k").expect("a look").expect("a record").lease_left.expect("a lease");
    for _ in 0..2 {
        let mut last = left();
        eventually_slow("a renewal", || {
            let before = std::mem::replace(&mut last, left());
            (last > before).then_some(())
        });
    }
    let outcome = elsewhere.begin_timeout("k", Duration::ZERO).expect_err("it is led");
    assert_eq!(outcome.kind(), ErrorKind::Timeout, "{outcome}");
    assert!(matches!(here.begin("k"), Ok(Begin::Replayed(kept)) if kept == response));

    empty();
    match elsewhere.begin_timeout("k", MAX_WAIT) {
        Ok(Begin::Shared(recorded) | Begin::Replayed(recorded)) => assert_eq!(recorded, response),
        other => panic!("a response was expected: {other:?}"),
    }
}

#[test]
fn full_memcached_keeps_lease_and_response() {
    let server = memcached_servers::Server::start_with(&["-M", "-m", "2"]);
    let fill = || {
        let large = |number: u8| RecordKey::new("scope", vec![number; 200 << 10]).expect("short");
        let store = server.store();
        let full = (1..).find_map(|new| store.0.claim(&large(new), &claim(), soon()).err());
        assert!(full.is_some_and(|error| error.to_string().contains("out of memory")));
    };
    let empty = || assert_eq!(server.send_command(b"cache_memlimit 64").0, "OK\r\n");
    assert_keeps_lease_and_response(|| server.store().0, fill, empty);
}

#[test]
fn full_redis_keeps_lease_and_response() {
    let server = redis_servers::Server::start(&["--maxmemory-policy", "noeviction"]);
    let fill = || {
        let () = server.query("CONFIG SET maxmemory 1");
        let new =
            server.store().0.claim(&RecordKey::new("s", "new").expect("short"), &claim(), soon());
        assert!(!matches!(new, Ok(Claimed::Lead(_))), "{new:?}");
    };
    let empty = || {
        let () = server.query("CONFIG SET maxmemory 0");
    };
    assert_keeps_lease_and_response(|| server.store().0, fill, empty);
}
