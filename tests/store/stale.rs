//! Stale responses during a refresh, between two processes over each store.

use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::asynchronous::StoreBegin;
use onceflight::idempotency::{Begin, Builder, Lead};
use onceflight::{Error, ErrorKind, IdempotencyTable, Response, Role};

use crate::harness::*;

suite!(
    one_process_refreshes_while_others_get_the_stale_response,
    stale_response_survives_every_kind_of_failed_refresh,
    stale_response_expires,
    forget_during_the_first_work_leaves_no_stale_response,
    late_completion_replaces_the_stale_copy,
    oversized_refresh_leaves_the_old_result,
    batch_refreshes_stale_keys_while_other_batches_get_the_old_results,
    one_of_many_callers_refreshes_and_none_waits;
    alone:
    forget_discards_the_stale_response_and_its_refresh,
    stale_response_requires_staleness_and_the_same_fingerprint,
    evict_scope_deletes_stale_copies,
);

fn builder(world: &World) -> Builder {
    IdempotencyTable::builder().scope(&world.scope).store_timeout(MAX_WAIT)
}

/// A process whose results are stale as soon as they are made.
fn process(world: &World) -> IdempotencyTable {
    builder(world).ttl(LONG).renew_before(LONG).over(world.another().0).unwrap()
}

fn number(value: i32) -> Response {
    Response::new(value, b"sales")
}

#[track_caller]
fn lead(begun: Result<Begin<'_>, Error>) -> Lead<'_> {
    match begun {
        Ok(Begin::Lead(lead)) => lead,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn replayed(begun: Result<Begin<'_>, Error>) -> i32 {
    match begun {
        Ok(Begin::Replayed(response)) => response.status(),
        other => panic!("{other:?}"),
    }
}

fn waits(begun: Result<Begin<'_>, Error>) -> bool {
    begun.is_err_and(|error| error.kind() == ErrorKind::Timeout)
}

fn until(what: &str, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < MAX_WAIT, "{what}");
        thread::sleep(Duration::from_millis(5));
    }
}

fn one_process_refreshes_while_others_get_the_stale_response(world: &World) {
    let table = || builder(world).ttl(Duration::from_millis(1)).stale_for(LONG);
    let [one, other] = [(); 2].map(|()| table().over(world.another().0).unwrap());
    one.run("k", || number(1)).unwrap();
    until("the TTL ends", || one.look_up("k").unwrap().is_none());
    let refresh = lead(other.begin("k"));
    assert_eq!(refresh.stale(), Some(number(1)));
    for table in [&one, &other] {
        assert_eq!(replayed(table.begin("k")), 1);
        let in_a_task = pollster::block_on(table.request("k").begin_async());
        assert!(matches!(in_a_task, Ok(StoreBegin::Replayed(old)) if old == number(1)));
    }
    refresh.complete_for(number(2), LONG).unwrap();
    assert_eq!(replayed(one.begin("k")), 2);
}

fn stale_response_survives_every_kind_of_failed_refresh(world: &World) {
    let (one, other) = (process(world), process(world));
    one.run("k", || number(1)).unwrap();
    let begin_refresh = || {
        let refresh = lead(one.begin("k"));
        assert_eq!((refresh.stale(), replayed(other.begin("k"))), (Some(number(1)), 1));
        refresh
    };
    begin_refresh().cancel().unwrap();
    begin_refresh().complete_for(number(500), Duration::ZERO).unwrap();
    begin_refresh().abandon().unwrap();
    begin_refresh().complete(number(2)).unwrap();
    assert_eq!(lead(other.begin("k")).stale(), Some(number(2)));
}

fn stale_response_expires(world: &World) {
    let (table, short) = (process(world), Duration::from_millis(50));
    table.request("k").ttl(short).stale_for(short).run(|| number(1)).unwrap();
    let refresh = lead(table.begin("k"));
    until("the copy ends", || waits(table.begin_timeout("k", Duration::ZERO)));
    thread::scope(|scope| {
        let follower = scope.spawn(|| table.run("k", || unreachable!()).unwrap());
        until("it waits", || table.stats().waiting == 1);
        refresh.complete(number(2)).unwrap();
        assert_eq!(follower.join().unwrap().value, number(2));
    });
}

/// Stores accept a completion after the lease and the record have expired, if nobody took over.
fn late_completion_replaces_the_stale_copy(world: &World) {
    let table = builder(world).ttl(SHORT).stale_for(LONG).heartbeat(false);
    let table = table.over(world.another().0).unwrap();
    let is_expired = || table.look_up("k").unwrap().is_none();
    table.run("k", || number(1)).unwrap();
    until("the TTL ends", is_expired);
    let late = lead(table.request("k").lease(SHORT).begin());
    until("its record expires", is_expired);
    // On a slow machine the store may have purged the record, or the lease may expire once more.
    if late.complete(number(2)).is_ok() {
        until("the TTL ends", is_expired);
        assert_ne!(lead(table.begin("k")).stale(), Some(number(1)));
    }
}

fn oversized_refresh_leaves_the_old_result(world: &World) {
    let table = builder(world).ttl(2 * LONG).renew_before(2 * LONG).max_response_len(10);
    let table = table.over(world.another().0).unwrap();
    let large = || Response::new(2, &[0; 11]);
    table.run_many(["a", "b"], |_| vec![number(1); 2]);
    assert_eq!(table.run("a", large).unwrap().role, Role::NotKept);
    for outcome in table.run_many(["a", "b"], |_| vec![large(); 2]) {
        assert_eq!(outcome.unwrap().role, Role::NotKept);
    }
    for key in ["a", "b"] {
        assert_eq!(lead(table.begin(key)).stale(), Some(number(1)));
    }
}

fn batch_refreshes_stale_keys_while_other_batches_get_the_old_results(world: &World) {
    let (one, other) = (process(world), process(world));
    let keys = ["a", "b", "forgotten"];
    let numbers = |first| (first..first + 3).map(number).collect::<Vec<_>>();
    one.run_many(keys, |_| numbers(10));
    one.run_many(keys, |_| {
        for table in [&one, &other] {
            let old = table.run_many(keys, |_| panic!("all keys are being refreshed"));
            assert_eq!(
                old.into_iter().map(|it| it.unwrap().value).collect::<Vec<_>>(),
                numbers(10)
            );
        }
        other.forget("forgotten").unwrap();
        numbers(20)
    });
    let stale = keys.map(|key| lead(other.begin(key)).stale());
    assert_eq!(stale, [Some(number(20)), Some(number(21)), None]);
}

/// The forgetting table has no `stale_for`.
fn forget_discards_the_stale_response_and_its_refresh(world: &World) {
    let (table, plain) = (process(world), builder(world).over(world.another().0).unwrap());
    table.run("k", || number(1)).unwrap();
    let refresh = lead(table.begin("k"));
    plain.forget("k").unwrap();
    assert!(waits(table.begin_timeout("k", Duration::ZERO)));
    refresh.complete(number(2)).unwrap();
    let next = lead(table.begin("k"));
    assert_eq!(next.stale(), None);
    next.complete(number(3)).unwrap();
    plain.evict("k").unwrap();
    assert_eq!(lead(table.begin("k")).stale(), None);
}

fn stale_response_requires_staleness_and_the_same_fingerprint(world: &World) {
    let (table, plain) = (process(world), builder(world).over(world.another().0).unwrap());
    table.request("k").fingerprint("tea").run(|| number(1)).unwrap();
    assert!(plain.look_up("k").unwrap().is_none());
    let coffee = || table.request("k").fingerprint("coffee").timeout(Duration::ZERO).begin();
    let refresh = lead(coffee());
    assert!(refresh.stale().is_none() && waits(coffee()));
    refresh.cancel().unwrap();
    let refresh = lead(table.request("k").fingerprint("tea").begin());
    assert!(waits(plain.request("k").fingerprint("tea").timeout(Duration::ZERO).begin()));
    refresh.complete_for(number(2), 2 * LONG).unwrap();
    assert_eq!(replayed(plain.request("k").fingerprint("tea").begin()), 2);
    assert!(builder(world).stale_for(LONG).at_most_once().over(world.another().0).is_err());
}

fn one_of_many_callers_refreshes_and_none_waits(world: &World) {
    let tables = [process(world), process(world)];
    tables[0].run("k", || number(1)).unwrap();
    let gates = concurrently(8, |caller| {
        let (go, gate) = channel();
        let work = move || number(gate.recv().unwrap());
        let outcome = tables[caller % 2].request("k").ttl(2 * LONG).run_detached(work).unwrap();
        assert_eq!((outcome.value, outcome.role), (number(1), Role::Replayed));
        go
    });
    assert_eq!(gates.iter().filter(|go| go.send(2).is_ok()).count(), 1);
    until("the refresh", || tables[0].run("k", || unreachable!()).unwrap().value == number(2));
}

fn evict_scope_deletes_stale_copies(world: &World) {
    let table = builder(world).ttl(Duration::from_millis(1)).stale_for(LONG);
    let table = table.over(world.another().0).unwrap();
    table.run("k", || number(1)).unwrap();
    until("the TTL ends", || table.look_up("k").unwrap().is_none());
    match table.evict_scope(&world.scope) {
        Err(error) => assert_eq!(error.kind(), ErrorKind::Unsupported),
        Ok(_) => assert_eq!(lead(table.begin("k")).stale(), None),
    }
}

/// The first leader claims the copy before its work, so it doesn't check for a `forget` afterwards.
fn forget_during_the_first_work_leaves_no_stale_response(world: &World) {
    let [one, other] = [(); 2].map(|()| process(world));
    let first = lead(one.begin("k"));
    assert!(!other.forget("k").unwrap(), "the key has no response yet");
    first.complete(number(1)).unwrap();
    assert_eq!(lead(other.begin("k")).stale(), None);
}
