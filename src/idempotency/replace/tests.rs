use std::time::Duration;

use super::*;
use crate::idempotency::{Begin, Builder, IdempotencyTable};
use crate::store::MemoryStore;

const HOUR: Duration = Duration::from_secs(3600);

/// Returns tables without a stale copy, with a copy beside the record, and with only a copy.
fn tables() -> [IdempotencyTable; 3] {
    let builder = || IdempotencyTable::builder().ttl(HOUR);
    [builder(), builder().stale_for(HOUR), builder().renew_before(HOUR)]
        .map(|builder: Builder| builder.over(Arc::new(MemoryStore::new())).unwrap())
}

fn price(cents: i32) -> Response {
    Response::new(cents, b"")
}

fn acquire_guard(table: &IdempotencyTable) -> u64 {
    let request = table.request("tea").claim_request().unwrap().into_guard();
    match ClaimAttempt::new(&table.shared, request, None).run() {
        Ok(Begun::Lead(guard)) => guard.id,
        _ => panic!("the guard is vacant"),
    }
}

/// Makes only the first store call of a `forget`.
fn start_forget(table: &IdempotencyTable) {
    let guard = AuxRecord::Guard.key_of(&table.record_key(b"tea").unwrap());
    assert!(block(table.shared.driver.evict_record(&guard)).unwrap());
}

#[track_caller]
fn assert_replacement_is_stale(table: &IdempotencyTable, guard: u64) {
    let request = table.request("tea").claim_request().unwrap();
    let error = table.shared.replace(request, Some(guard), &price(400)).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Stale);
}

/// Returns the fresh or stale price that a visitor would get.
fn cached_price(table: &IdempotencyTable) -> Option<i32> {
    let response = match table.begin("tea").unwrap() {
        Begin::Lead(lead) => lead.stale(),
        Begin::Replayed(response) => Some(response),
        other => panic!("{other:?}"),
    };
    response.map(|response| response.status())
}

#[test]
fn stale_replacement_removes_the_response_that_a_slow_forget_has_not_reached() {
    for table in tables() {
        table.run("tea", || price(350)).unwrap();
        let guard = acquire_guard(&table);
        start_forget(&table);
        assert_replacement_is_stale(&table, guard);
        assert_eq!(cached_price(&table), None);
    }
}

#[test]
fn stale_replacement_removes_the_response_of_work_that_began_before_the_guard() {
    for table in tables() {
        let Ok(Begin::Lead(earlier)) = table.begin("tea") else { panic!("the key is new") };
        let guard = acquire_guard(&table);
        earlier.complete(price(350)).unwrap();
        start_forget(&table);
        assert_replacement_is_stale(&table, guard);
        assert_eq!(cached_price(&table), None);
    }
}

#[test]
fn stale_replacement_spares_a_response_from_after_the_forget() {
    for table in tables() {
        table.run("tea", || price(350)).unwrap();
        let guard = acquire_guard(&table);
        table.forget("tea").unwrap();
        table.run("tea", || price(450)).unwrap();
        assert_replacement_is_stale(&table, guard);
        assert_eq!(cached_price(&table), Some(450));
    }
}

#[test]
fn overtaken_replacement_keeps_the_old_response() {
    for table in tables() {
        table.run("tea", || price(350)).unwrap();
        let overtaken = acquire_guard(&table);
        table.shared.driver.drop_leads([overtaken]);
        acquire_guard(&table);
        assert_replacement_is_stale(&table, overtaken);
        assert_eq!(cached_price(&table), Some(350));
    }
}

#[test]
fn stale_replacement_keeps_the_response_of_work_that_runs_at_most_once() {
    let builder = IdempotencyTable::builder().ttl(HOUR).at_most_once();
    let table = builder.over(Arc::new(MemoryStore::new())).unwrap();
    table.run("tea", || price(350)).unwrap();
    let guard = acquire_guard(&table);
    table.shared.driver.release_unused(guard);
    assert_replacement_is_stale(&table, guard);
    assert_eq!(cached_price(&table), Some(350));
}
