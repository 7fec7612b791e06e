//! What an operator can do with the record of a request: find it, see what became of it, let it go.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use hyper::{Request, Response};
use onceflight::http::Idempotency;
use onceflight::idempotency::Begin;
use onceflight::store::{MemoryStore, RecordKey, RecordState, Store};
use onceflight::{IdempotencyTable, OnLeaseExpired};

fn request() -> Request<&'static str> {
    Request::post("/payments?to=ada")
        .header("idempotency-key", r#""4f2c81""#)
        .header("authorization", "Basic YWRhOg==")
        .body("100")
        .expect("a request")
}

/// By who called, what was called, and the key: the table and its scope.
#[test]
fn item_46_a_record_is_found_and_let_go() {
    let path = std::env::temp_dir().join(format!("onceflight-operators-{}", std::process::id()));
    let url = format!("sqlite:{}", path.display());
    let held = || {
        let table = IdempotencyTable::builder().on_lease_expired(OnLeaseExpired::Hold);
        Idempotency::new(table.open(&url).expect("a table"))
    };
    let idempotency = held();
    let executions = Cell::new(0);
    let ask = |status: u16| {
        let execute = |_| {
            executions.set(executions.get() + 1);
            Response::builder().status(status).body(Vec::new()).expect("a response")
        };
        idempotency.handle(request(), execute).status().as_u16()
    };
    assert_eq!((ask(500), ask(500)), (500, 409));

    // The operator's own table, elsewhere.
    let scope = held().scope_of(&request());
    let operator = IdempotencyTable::builder().scope(scope.as_bytes()).open(&url).expect("a table");
    let record = operator.look_up("4f2c81").expect("an answer").expect("a record");
    assert_eq!(record.state, RecordState::InProgress);
    assert_eq!(record.lease_left, Some(Duration::ZERO), "nobody leads it");
    let listed = operator.list(None, 10).expect("a list");
    let key = RecordKey::new(scope.as_bytes(), "4f2c81").expect("a short scope");
    assert_eq!(listed.iter().map(|it| it.key.id()).collect::<Vec<_>>(), [key.id()]);

    // Having found out that nothing happened, they let it go.
    assert_eq!(operator.evict("4f2c81"), Ok(true));
    assert_eq!((ask(201), ask(201), executions.get()), (201, 201, 2));
    assert_eq!(
        operator.look_up("4f2c81").expect("an answer").map(|it| it.state),
        Some(RecordState::Completed)
    );
    for suffix in ["", "-wal", "-shm"] {
        let _ = std::fs::remove_file(format!("{}{suffix}", path.display()));
    }
}

#[test]
fn operators_read_which_verified_user_it_was() {
    let table = IdempotencyTable::builder().at_most_once().over(Arc::new(MemoryStore::new()));
    let builder = Idempotency::builder().verified_principal(|_| b"5".to_vec());
    let idempotency = builder.over(table.expect("a table"));
    let keyed = idempotency.identify(&request()).expect("a key").expect("one");
    let Ok(Begin::Lead(lead)) = idempotency.begin(&keyed) else { panic!("it is free") };
    let response = Response::builder().status(500).body(Vec::new()).expect("a response");
    idempotency.settle_for(&keyed, lead, &response).expect("a store");
    let found = idempotency.table().undecided(1).expect("a list").remove(0);
    assert!(found.last_failure.expect("a note").ends_with("/payments, user 5"));
}

/// Catches an operator who reads that nobody knows why, though the application did.
#[test]
fn the_reason_that_an_application_gives_is_kept() {
    let table = IdempotencyTable::builder().at_most_once();
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    let idempotency = Idempotency::new(table.over(Arc::clone(&store)).expect("a table"));
    let keyed = idempotency.identify(&request()).expect("a key").expect("one");
    for (said, expected) in [
        (Some("the bank said 504"), "the bank said 504"),
        (None, "the outcome of the request to /payments is unknown"),
    ] {
        let Ok(Begin::Lead(lead)) = idempotency.begin(&keyed) else { panic!("it is free") };
        if let Some(text) = said {
            lead.set_failure(text).expect("a lead");
        }
        let response = Response::builder().status(500).body(Vec::new()).expect("a response");
        idempotency.settle_for(&keyed, lead, &response).expect("a store");
        let found = idempotency.table().undecided(1).expect("a list").remove(0);
        assert_eq!(found.last_failure.as_deref(), Some(expected));
        let operator = IdempotencyTable::builder().scope(found.key.scope());
        let operator = operator.over(Arc::clone(&store)).expect("a table");
        assert_eq!(operator.evict(found.key.key()), Ok(true));
    }
}

/// Catches an order of one shop that is let go in place of another's.
#[test]
fn a_record_is_found_without_its_host_unless_several_have_it() {
    let path = std::env::temp_dir().join(format!("onceflight-hosts-{}", std::process::id()));
    let url = format!("sqlite:{}", path.display());
    let idempotency = Idempotency::new(IdempotencyTable::open(&url).expect("a table"));
    let scope = idempotency.scope_of(&request());
    let operator = IdempotencyTable::builder().scope(scope.as_bytes()).open(&url).expect("a table");
    let order = |host: &str| {
        let mut request = request();
        request.headers_mut().insert("host", host.parse().expect("a host"));
        idempotency.handle(request, |_| Response::new(host.as_bytes().to_vec())).into_body()
    };
    assert_eq!(order("bakery.example"), b"bakery.example");
    let found = operator.find("4f2c81").expect("an answer");
    assert_eq!(found.key(), b"4f2c81@bakery.example");
    assert_eq!(operator.evict("4f2c81"), Ok(false), "a table takes a key as it stands");

    assert_eq!(order("florist.example"), b"florist.example", "another shop");
    let error = operator.find("4f2c81").expect_err("which one?");
    assert!(error.to_string().contains("4f2c81@florist.example"), "{error}");
    assert_eq!(operator.evict("4f2c81@florist.example"), Ok(true));
    assert_eq!(operator.find("4f2c81"), Ok(found), "the bakery's");
    for suffix in ["", "-wal", "-shm"] {
        let _ = std::fs::remove_file(format!("{}{suffix}", path.display()));
    }
}
