//! Tests how an operator finds, inspects and evicts the record of a request.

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

/// The operator derives the record's scope from the caller, the method and the path.
#[test]
fn operator_finds_and_evicts_a_record() {
    let path = std::env::temp_dir().join(format!("onceflight-operators-{}", std::process::id()));
    let url = format!("sqlite:{}", path.display());
    let open_server = || {
        let table = IdempotencyTable::builder().on_lease_expired(OnLeaseExpired::Hold);
        Idempotency::new(table.open(&url).expect("a table"))
    };
    let idempotency = open_server();
    let executions = Cell::new(0);
    let send = |status: u16| {
        let execute = |_| {
            executions.set(executions.get() + 1);
            Response::builder().status(status).body(Vec::new()).expect("a response")
        };
        idempotency.handle(request(), execute).status().as_u16()
    };
    assert_eq!((send(500), send(500)), (500, 409));

    // The operator opens a separate table, as another process would.
    let scope = open_server().scope_of(&request());
    let operator = IdempotencyTable::builder().scope(scope.as_bytes()).open(&url).expect("a table");
    let record = operator.look_up("4f2c81").expect("an answer").expect("a record");
    assert_eq!(record.state, RecordState::InProgress);
    assert_eq!(record.lease_left, Some(Duration::ZERO), "the lease has expired");
    let listed = operator.list(None, 10).expect("a list");
    let key = RecordKey::new(scope.as_bytes(), "4f2c81").expect("a short scope");
    assert_eq!(listed.iter().map(|it| it.key.id()).collect::<Vec<_>>(), [key.id()]);

    // The operator has established that the request had no effect, and evicts the key.
    assert_eq!(operator.evict("4f2c81"), Ok(true));
    assert_eq!((send(201), send(201), executions.get()), (201, 201, 2));
    assert_eq!(
        operator.look_up("4f2c81").expect("an answer").map(|it| it.state),
        Some(RecordState::Completed)
    );
    for suffix in ["", "-wal", "-shm"] {
        let _ = std::fs::remove_file(format!("{}{suffix}", path.display()));
    }
}

#[test]
fn failure_message_names_the_verified_user() {
    let table = IdempotencyTable::builder().at_most_once().over(Arc::new(MemoryStore::new()));
    let builder = Idempotency::builder().verified_principal(|_| b"5".to_vec());
    let idempotency = builder.over(table.expect("a table"));
    let keyed = idempotency.identify(&request()).expect("a key").expect("one");
    let Ok(Begin::Lead(lead)) = idempotency.begin(&keyed) else { panic!("it is free") };
    let response = Response::builder().status(500).body(Vec::new()).expect("a response");
    idempotency.settle_for(&keyed, lead, &response).expect("a store");
    let found = idempotency.table().undecided(1).expect("a list").remove(0);
    assert!(found.last_failure.expect("a note").ends_with("/payments is unknown, user 5"));
}

/// The generic note must not overwrite the application's own failure message.
#[test]
fn application_failure_message_takes_precedence() {
    let table = IdempotencyTable::builder().at_most_once();
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    let idempotency = Idempotency::new(table.over(Arc::clone(&store)).expect("a table"));
    let keyed = idempotency.identify(&request()).expect("a key").expect("one");
    for (message, expected) in [
        (Some("the bank said 504"), "the bank said 504"),
        (None, "the outcome of the request to /payments is unknown"),
    ] {
        let Ok(Begin::Lead(lead)) = idempotency.begin(&keyed) else { panic!("it is free") };
        if let Some(text) = message {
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

/// An ambiguous key must not select another shop's order.
#[test]
fn record_is_found_without_its_host_unless_ambiguous() {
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
    assert_eq!(operator.evict("4f2c81"), Ok(false), "`evict` needs the full key");

    assert_eq!(order("florist.example"), b"florist.example", "another shop");
    let error = operator.find("4f2c81").expect_err("which one?");
    assert!(error.to_string().contains("4f2c81@florist.example"), "{error}");
    assert_eq!(operator.evict("4f2c81@florist.example"), Ok(true));
    assert_eq!(operator.find("4f2c81"), Ok(found), "the bakery's");
    for suffix in ["", "-wal", "-shm"] {
        let _ = std::fs::remove_file(format!("{}{suffix}", path.display()));
    }
}
