//! Old results while new ones are made: tables of two processes, over each store.

use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::asynchronous::StoreBegin;
use onceflight::idempotency::{Begin, Builder, Lead};
use onceflight::{Error, ErrorKind, IdempotencyTable, Response, Role};

use crate::harness::*;

suite!(
    one_process_renews_and_all_others_get_the_old_result,
    the_old_result_outlasts_every_failed_renewal,
    a_stale_result_ends,
    late_completion_replaces_the_stale_copy,
    oversized_refresh_leaves_the_old_result,
    batch_refreshes_stale_keys_while_other_batches_get_the_old_results,
    of_a_crowd_one_renews_and_nobody_waits;
    alone:
    forget_drops_the_old_result_and_the_renewal,
    other_programs_and_other_payloads_never_get_a_stale_result,
    a_tenants_old_results_go_with_its_keys,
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

fn until(what: &str, is_so: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < MAX_WAIT, "{what}");
        thread::sleep(Duration::from_millis(5));
    }
}

fn one_process_renews_and_all_others_get_the_old_result(world: &World) {
    let table = || builder(world).ttl(Duration::from_millis(1)).stale_for(LONG);
    let [one, other] = [(); 2].map(|()| table().over(world.another().0).unwrap());
    one.run("k", || number(1)).unwrap();
    until("its ttl ends", || one.look_up("k").unwrap().is_none());
    let renewal = lead(other.begin("k"));
    assert_eq!(renewal.stale(), Some(number(1)));
    for table in [&one, &other] {
        assert_eq!(replayed(table.begin("k")), 1);
        let in_a_task = pollster::block_on(table.request("k").begin_async());
        assert!(matches!(in_a_task, Ok(StoreBegin::Replayed(old)) if old == number(1)));
    }
    renewal.complete_for(number(2), LONG).unwrap();
    assert_eq!(replayed(one.begin("k")), 2);
}

fn the_old_result_outlasts_every_failed_renewal(world: &World) {
    let (one, other) = (process(world), process(world));
    one.run("k", || number(1)).unwrap();
    let renew = || {
        let renewal = lead(one.begin("k"));
        assert_eq!((renewal.stale(), replayed(other.begin("k"))), (Some(number(1)), 1));
        renewal
    };
    renew().cancel().unwrap();
    renew().complete_for(number(500), Duration::ZERO).unwrap();
    renew().abandon().unwrap();
    renew().complete(number(2)).unwrap();
    assert_eq!(lead(other.begin("k")).stale(), Some(number(2)));
}

fn a_stale_result_ends(world: &World) {
    let (table, brief) = (process(world), Duration::from_millis(50));
    table.request("k").ttl(brief).stale_for(brief).run(|| number(1)).unwrap();
    let renewal = lead(table.begin("k"));
    until("the copy ends", || waits(table.begin_timeout("k", Duration::ZERO)));
    thread::scope(|scope| {
        let follower = scope.spawn(|| table.run("k", || unreachable!()).unwrap());
        until("it waits", || table.stats().waiting == 1);
        renewal.complete(number(2)).unwrap();
        assert_eq!(follower.join().unwrap().value, number(2));
    });
}

/// Stores accept a completion after the lease and the record have expired, if nobody took over.
fn late_completion_replaces_the_stale_copy(world: &World) {
    let table = builder(world).ttl(SHORT).stale_for(LONG).heartbeat(false);
    let table = table.over(world.another().0).unwrap();
    let is_expired = || table.look_up("k").unwrap().is_none();
    table.run("k", || number(1)).unwrap();
    until("its ttl ends", is_expired);
    let late = lead(table.request("k").lease(SHORT).begin());
    until("its record expires", is_expired);
    // On a slow machine the store may have purged the record, or the lease may expire once more.
    if late.complete(number(2)).is_ok() {
        until("its ttl ends", is_expired);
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

/// Catches an old price that comes back as the stale one. The process that forgets knows nothing of `stale_for`.
fn forget_drops_the_old_result_and_the_renewal(world: &World) {
    let (table, plain) = (process(world), builder(world).over(world.another().0).unwrap());
    table.run("k", || number(1)).unwrap();
    let renewal = lead(table.begin("k"));
    plain.forget("k").unwrap();
    assert!(waits(table.begin_timeout("k", Duration::ZERO)));
    renewal.complete(number(2)).unwrap();
    let next = lead(table.begin("k"));
    assert_eq!(next.stale(), None);
    next.complete(number(3)).unwrap();
    plain.evict("k").unwrap();
    assert_eq!(lead(table.begin("k")).stale(), None);
}

fn other_programs_and_other_payloads_never_get_a_stale_result(world: &World) {
    let (table, plain) = (process(world), builder(world).over(world.another().0).unwrap());
    table.request("k").fingerprint("tea").run(|| number(1)).unwrap();
    assert!(plain.look_up("k").unwrap().is_none());
    let coffee = || table.request("k").fingerprint("coffee").timeout(Duration::ZERO).begin();
    let renewal = lead(coffee());
    assert!(renewal.stale().is_none() && waits(coffee()));
    renewal.cancel().unwrap();
    let renewal = lead(table.request("k").fingerprint("tea").begin());
    assert!(waits(plain.request("k").fingerprint("tea").timeout(Duration::ZERO).begin()));
    renewal.complete_for(number(2), 2 * LONG).unwrap();
    assert_eq!(replayed(plain.request("k").fingerprint("tea").begin()), 2);
    assert!(builder(world).stale_for(LONG).at_most_once().over(world.another().0).is_err());
}

fn of_a_crowd_one_renews_and_nobody_waits(world: &World) {
    let tables = [process(world), process(world)];
    tables[0].run("k", || number(1)).unwrap();
    let gates = at_once(8, |caller| {
        let (go, gate) = channel();
        let work = move || number(gate.recv().unwrap());
        let outcome = tables[caller % 2].request("k").ttl(2 * LONG).run_detached(work).unwrap();
        assert_eq!((outcome.value, outcome.role), (number(1), Role::Replayed));
        go
    });
    assert_eq!(gates.iter().filter(|go| go.send(2).is_ok()).count(), 1);
    until("the renewal", || tables[0].run("k", || unreachable!()).unwrap().value == number(2));
}

fn a_tenants_old_results_go_with_its_keys(world: &World) {
    let table = builder(world).ttl(Duration::from_millis(1)).stale_for(LONG);
    let table = table.over(world.another().0).unwrap();
    table.run("k", || number(1)).unwrap();
    until("its ttl ends", || table.look_up("k").unwrap().is_none());
    match table.evict_scope(&world.scope) {
        Err(error) => assert_eq!(error.kind(), ErrorKind::Unsupported),
        Ok(_) => assert_eq!(lead(table.begin("k")).stale(), None),
    }
}
